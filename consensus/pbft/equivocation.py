"""Detects validators that sign two conflicting statements, and reports the evidence.

A validator compares each incoming message with what it already has:

- a vote with the same validator's earlier vote;
- a proposal with the leader's earlier proposal;
- a view change with the one that another validator received;
- the votes in a certificate with the votes received directly;
- a NEW-VIEW message with the one that started the current view.

These messages are broadcast anyway, so detection needs no extra messages. arXiv 2010.06785 analyzes
which faulty validators can be identified at all. `consensus.accountability.equivocation_evidence`
verifies the two signatures.
"""

from tallystick.consensus.engine_api import ReportEvidence
from tallystick.consensus.pbft.messages import (
    NewView,
    Proposal,
    ViewChange,
    Vote,
    certificate_digest,
    changes_digest,
)
from tallystick.consensus.pbft.state import PbftState
from tallystick.network.proofs.equivocation import (
    Kind,
    SignedMessage,
    build_block_statement,
    build_new_view_statement,
    build_view_change_statement,
)
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.ids import Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase

_NO_BLOCK = bytes(32)


def _report_equivocation(
    state: PbftState,
    signer: NodeId,
    kind: Kind,
    view: View,
    height: Height,
    pair: tuple[SignedMessage, SignedMessage],
) -> bool:
    """Compare two messages that one validator signed for the same view and height, and report the
    evidence if they prove equivocation.

    Return True if equivocation is proven, now or earlier. A node never reports itself, because its
    double-sign guard prevents such messages.
    """
    key = state.setup.vote_keys.get(signer)
    if key is None or signer == state.setup.node_id:
        return False
    evidence = state.equivocation_detector.find_equivocation(signer, key, kind, view, height, pair)
    if evidence is not None:
        state.effects.append(ReportEvidence(evidence))
        state.trace("convicted", sender=signer, kind=kind.name, view=view, height=height)
    return state.equivocation_detector.has_evidence(signer, kind, view, height)


def report_double_vote(
    state: PbftState, sender: NodeId, first_vote: Vote, second_vote: Vote
) -> None:
    """Report a validator that voted for two different blocks.

    It sent both votes itself, so an invalid signature is its own error and is traced as such.
    """
    kind = Kind.PREPARE if second_vote.phase == Phase.PREPARE else Kind.COMMIT
    pair = (
        build_block_statement(first_vote.link, first_vote.parent_link, first_vote.signature),
        build_block_statement(second_vote.link, second_vote.parent_link, second_vote.signature),
    )
    is_proven = _report_equivocation(
        state, sender, kind, second_vote.view, second_vote.height, pair
    )
    if not is_proven and sender != state.setup.node_id:
        state.trace("forged-vote", sender=sender)


def report_double_proposal(
    state: PbftState,
    sender: NodeId,
    proposal: Proposal,
    height: Height,
    block_hash: Link,
    parent_hash: Link,
) -> None:
    """Report a leader that proposed two different blocks at the same height."""
    earlier_block = state.blocks.get(state.proposals[height])
    earlier_signature = state.proposal_signatures.get(height)
    if earlier_block is None or earlier_signature is None:
        return
    pair = (
        build_block_statement(earlier_block.link, earlier_block.parent_link, earlier_signature),
        build_block_statement(block_hash, parent_hash, proposal.signature),
    )
    if not _report_equivocation(state, sender, Kind.PROPOSAL, proposal.view, height, pair):
        state.trace("forged-proposal", sender=sender)


def report_double_view_change(state: PbftState, change: ViewChange) -> None:
    """Report the signer of a view change if it sent us a different one for the same view."""
    earlier_change = state.view_changes.get(change.signer)
    if earlier_change is None or earlier_change.view != change.view:
        return
    if certificate_digest(earlier_change.certificate) == certificate_digest(change.certificate):
        return
    pair = (_to_signed_message(earlier_change), _to_signed_message(change))
    _report_equivocation(state, change.signer, Kind.VIEW_CHANGE, change.view, Height(0), pair)


def _to_signed_message(change: ViewChange) -> SignedMessage:
    """Convert a view change to the statement format used in evidence."""
    certificate = change.certificate
    if certificate is None:
        return build_view_change_statement(0, 0, 0, _NO_BLOCK, change.signature)
    return build_view_change_statement(
        certificate.phase, certificate.view, certificate.height, certificate.link, change.signature
    )


def report_double_new_view(state: PbftState, sender: NodeId, message: NewView) -> None:
    """Report the current leader if it sent a second NEW-VIEW message for this view with different
    view changes.
    """
    earlier_message = state.new_view
    leader = state.get_leader(message.view)
    if earlier_message is None or earlier_message.view != message.view or sender != leader:
        return
    earlier_digest = changes_digest(earlier_message.changes)
    digest = changes_digest(message.changes)
    if earlier_digest == digest:
        return
    pair = (
        build_new_view_statement(earlier_digest, earlier_message.signature),
        build_new_view_statement(digest, message.signature),
    )
    if not _report_equivocation(state, leader, Kind.NEW_VIEW, message.view, Height(0), pair):
        state.trace("forged-new-view", sender=sender, view=message.view)


def report_conflicting_signers(state: PbftState, certificate: Certificate) -> None:
    """Report every signer of a verified certificate that sent us a vote for a different block."""
    phase = Phase(certificate.phase)
    ballots = state.ballots.get((certificate.view, certificate.height, phase))
    if ballots is None:
        return
    kind = Kind.PREPARE if phase is Phase.PREPARE else Kind.COMMIT
    for vote in certificate.votes:
        earlier_vote = ballots.get(vote.signer)
        if earlier_vote is not None and earlier_vote.link != certificate.link:
            pair = (
                build_block_statement(
                    earlier_vote.link, earlier_vote.parent_link, earlier_vote.signature
                ),
                build_block_statement(certificate.link, certificate.parent_link, vote.signature),
            )
            _report_equivocation(
                state, vote.signer, kind, certificate.view, certificate.height, pair
            )
