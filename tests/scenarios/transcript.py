"""Formats a consensus message as one transcript line: its kind, then its fields, with blocks shown
by their scenario names.
"""

from collections.abc import Mapping

from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
    Statement,
)
from tallystick.consensus.pbft import messages as pbft
from tallystick.consensus.raft import messages as raft
from tallystick.network.proofs.equivocation import Kind
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.ids import Link
from tests.unit.consensus.pbft.cluster import decode_block

Names = Mapping[Link, str]
NODE_LETTERS = "ABCDEFGHI"


def format_node(node: int) -> str:
    return NODE_LETTERS[node]


def format_nodes(nodes: object) -> str:
    return "".join(format_node(node) for node in sorted(nodes))  # type: ignore[call-overload]


def format_certificate(certificate: Certificate | None, names: Names) -> str:
    if certificate is None:
        return "nothing"
    phase = "committed" if certificate.commits else "prepared"
    return f"{phase}:{certificate.view}:{names.get(certificate.link, '?')}"


def format_message(engine: str, data: bytes, names: Names) -> str:
    return (
        format_pbft_message(data, names) if engine == "pbft" else format_raft_message(data, names)
    )


def format_pbft_message(data: bytes, names: Names) -> str:
    message: pbft.Message = pbft.MESSAGE.decode(data)
    match message:
        case pbft.Proposal(_, view, block):
            return f"proposal view={view} {_format_block(block, names)}"
        case pbft.Vote(phase, _, view, height, link):
            name = "prepare" if phase == 1 else "commit"
            return f"{name} view={view} height={height} {names.get(link, '?')}"
        case pbft.Complaint(_, view):
            return f"complaint view={view}"
        case pbft.ViewChange(_, view, signer, certificate):
            return f"view-change view={view} of={format_node(signer)} shows={format_certificate(certificate, names)}"
        case pbft.NewView(_, view, changes):
            certificates = [
                change.certificate for change in changes if change.certificate is not None
            ]
            tip = max(
                certificates,
                key=lambda candidate: (candidate.rank, candidate.commits),
                default=None,
            )
            signers = format_nodes(change.signer for change in changes)
            return f"new-view view={view} from={signers} tip={format_certificate(tip, names)}"
        case pbft.Decided(certificate):
            return f"decided {format_certificate(certificate, names)}"
        case pbft.StatusReport(_, view, active, height):
            return f"standing view={view} {'open' if active else 'left'} height={height}"
        case pbft.BlockRequest(link):
            return f"ask-block {names.get(link, '?')}"
        case pbft.BlockResponse(block):
            return f"give-block {_format_block(block, names)}"
        case pbft.Disagree(_, view, height, proposed):
            return f"disagree view={view} height={height} {names.get(proposed, '?')}"
        case SignedStatementsRequest() | SignedStatementsReply():
            return _format_statement_exchange(message, names)
        case _:
            raise AssertionError(f"no words for {message!r}")


def _format_statement_exchange(
    message: SignedStatementsRequest | SignedStatementsReply, names: Names
) -> str:
    if isinstance(message, SignedStatementsRequest):
        return "ask-signed"
    statements = ",".join(_format_statement(statement, names) for statement in message.statements)
    return f"show-signed {statements or 'nothing'}"


def _format_statement(statement: Statement, names: Names) -> str:
    name = Kind(statement.kind).name.lower().replace("_", "-")
    return f"{name}:{statement.view}:{names.get(Link(statement.message.link), '-')}"


def format_raft_message(data: bytes, names: Names) -> str:
    message: raft.Message = raft.MESSAGE.decode(data)
    match message:
        case raft.RequestVote(_, term, pre_vote, last_term, last_height):
            name = "pre-vote?" if pre_vote else "vote?"
            return f"{name} term={term} last={last_term}/{last_height}"
        case raft.RequestVoteReply(_, term, pre_vote, granted):
            name = "pre-vote" if pre_vote else "vote"
            return f"{name} term={term} {'yes' if granted else 'no'}"
        case raft.AppendEntries(_, term, prev_height, prev_term, entries, commit):
            entry_texts = [f"{row.term}:{_format_block(row.block, names)}" for row in entries]
            entries_text = ",".join(entry_text.split()[0] for entry_text in entry_texts) or "-"
            return f"append term={term} prev={prev_term}/{prev_height} entries={entries_text} commit={commit}"
        case raft.AppendAck(_, term, match):
            return f"acked term={term} match={match}"
        case raft.AppendReject(_, term, rejected, hint_height, hint_term):
            return f"nack term={term} rejected={rejected} hint={hint_term}/{hint_height}"
        case raft.Declined(_, term, height, link):
            return f"declined term={term} height={height} {names.get(link, '?')}"
        case raft.Countersignature(_, term, height, link):
            return f"countersign term={term} height={height} {names.get(link, '?')}"
        case raft.Decided(certificate):
            return f"decided {format_certificate(certificate, names)}"
        case raft.TimeoutNow(_, term):
            return f"stand-now term={term}"
        case SignedStatementsRequest() | SignedStatementsReply():
            return _format_statement_exchange(message, names)
        case _:
            raise AssertionError(f"no words for {message!r}")


def _format_block(data: bytes, names: Names) -> str:
    block = decode_block(data)
    if block is None:
        return "?"
    return f"{names.get(block.link, '?')} height={block.height}"
