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
from tests.unit.consensus.pbft.table import describe

Names = Mapping[Link, str]
ALL = "ABCDEFGHI"


def letter(node: int) -> str:
    return ALL[node]


def letters(nodes: object) -> str:
    return "".join(letter(node) for node in sorted(nodes))  # type: ignore[call-overload]


def certificate_words(certificate: Certificate | None, names: Names) -> str:
    if certificate is None:
        return "nothing"
    phase = "committed" if certificate.commits else "prepared"
    return f"{phase}:{certificate.view}:{names.get(certificate.link, '?')}"


def words(engine: str, data: bytes, names: Names) -> str:
    return pbft_words(data, names) if engine == "pbft" else raft_words(data, names)


def pbft_words(data: bytes, names: Names) -> str:
    said: pbft.Message = pbft.MESSAGE.decode(data)
    match said:
        case pbft.Proposal(_, view, block):
            return f"proposal view={view} {_block(block, names)}"
        case pbft.Vote(phase, _, view, height, link):
            name = "prepare" if phase == 1 else "commit"
            return f"{name} view={view} height={height} {names.get(link, '?')}"
        case pbft.ViewChange(_, view, signer, certificate):
            return f"view-change view={view} of={letter(signer)} shows={certificate_words(certificate, names)}"
        case pbft.NewView(_, view, changes):
            shown = [each.certificate for each in changes if each.certificate is not None]
            tip = max(shown, key=lambda each: (each.rank, each.commits), default=None)
            signers = letters(each.signer for each in changes)
            return f"new-view view={view} from={signers} tip={certificate_words(tip, names)}"
        case pbft.Decided(certificate):
            return f"decided {certificate_words(certificate, names)}"
        case pbft.StatusReport(_, view, active, height):
            return f"standing view={view} {'open' if active else 'left'} height={height}"
        case pbft.BlockRequest(link):
            return f"ask-block {names.get(link, '?')}"
        case pbft.BlockResponse(block):
            return f"give-block {_block(block, names)}"
        case pbft.Disagree(_, view, height, proposed):
            return f"disagree view={view} height={height} {names.get(proposed, '?')}"
        case SignedStatementsRequest() | SignedStatementsReply():
            return _signed_words(said, names)
        case _:
            raise AssertionError(f"no words for {said!r}")


def _signed_words(said: SignedStatementsRequest | SignedStatementsReply, names: Names) -> str:
    if isinstance(said, SignedStatementsRequest):
        return "ask-signed"
    held = ",".join(_statement(each, names) for each in said.statements)
    return f"show-signed {held or 'nothing'}"


def _statement(each: Statement, names: Names) -> str:
    name = Kind(each.kind).name.lower().replace("_", "-")
    return f"{name}:{each.view}:{names.get(Link(each.said.link), '-')}"


def raft_words(data: bytes, names: Names) -> str:
    said: raft.Message = raft.MESSAGE.decode(data)
    match said:
        case raft.RequestVote(_, term, pre_vote, last_term, last_height):
            name = "pre-vote?" if pre_vote else "vote?"
            return f"{name} term={term} last={last_term}/{last_height}"
        case raft.RequestVoteReply(_, term, pre_vote, granted):
            name = "pre-vote" if pre_vote else "vote"
            return f"{name} term={term} {'yes' if granted else 'no'}"
        case raft.AppendEntries(_, term, prev_height, prev_term, entries, commit):
            shown = [f"{row.term}:{_block(row.block, names)}" for row in entries]
            entries_shown = ",".join(each.split()[0] for each in shown) or "-"
            return f"append term={term} prev={prev_term}/{prev_height} entries={entries_shown} commit={commit}"
        case raft.AppendAck(_, term, match):
            return f"acked term={term} match={match}"
        case raft.AppendReject(_, term, rejected, hint_height, hint_term):
            return f"nack term={term} rejected={rejected} hint={hint_term}/{hint_height}"
        case raft.Declined(_, term, height, link):
            return f"declined term={term} height={height} {names.get(link, '?')}"
        case raft.Countersignature(_, term, height, link):
            return f"countersign term={term} height={height} {names.get(link, '?')}"
        case raft.Decided(certificate):
            return f"decided {certificate_words(certificate, names)}"
        case raft.TimeoutNow(_, term):
            return f"stand-now term={term}"
        case SignedStatementsRequest() | SignedStatementsReply():
            return _signed_words(said, names)
        case _:
            raise AssertionError(f"no words for {said!r}")


def _block(data: bytes, names: Names) -> str:
    block = describe(data)
    if block is None:
        return "?"
    return f"{names.get(block.link, '?')} height={block.height}"
