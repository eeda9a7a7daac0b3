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
    if key is None or signer == state.setup.me:
        return False
    evidence = state.equivocation_detector.check_pair(signer, key, kind, view, height, pair)
    if evidence is not None:
        state.effects.append(ReportEvidence(evidence))
        state.trace("convicted", sender=signer, kind=kind.name, view=view, height=height)
    return state.equivocation_detector.has_evidence(signer, kind, view, height)


def report_double_vote(state: PbftState, sender: NodeId, earlier: Vote, later: Vote) -> None:
    """Report a validator that voted for two different blocks.

    It sent both votes itself, so an invalid signature is its own error and is traced as such.
    """
    kind = Kind.PREPARE if later.phase == Phase.PREPARE else Kind.COMMIT
    pair = (
        build_block_statement(earlier.link, earlier.parent_link, earlier.signature),
        build_block_statement(later.link, later.parent_link, later.signature),
    )
    if (
        not _report_equivocation(state, sender, kind, later.view, later.height, pair)
        and sender != state.setup.me
    ):
        state.trace("forged-vote", sender=sender)


def report_double_proposal(
    state: PbftState, sender: NodeId, later: Proposal, height: Height, link: Link, parent_link: Link
) -> None:
    """Report a leader that proposed two different blocks at the same height."""
    earlier_block = state.blocks.get(state.proposals[height])
    signature = state.proposal_signatures.get(height)
    if earlier_block is None or signature is None:
        return
    pair = (
        build_block_statement(earlier_block.link, earlier_block.parent_link, signature),
        build_block_statement(link, parent_link, later.signature),
    )
    if not _report_equivocation(state, sender, Kind.PROPOSAL, later.view, height, pair):
        state.trace("forged-proposal", sender=sender)


def report_double_view_change(state: PbftState, change: ViewChange) -> None:
    """Report the signer of a view change if it sent us a different one for the same view."""
    earlier = state.changes.get(change.signer)
    if earlier is None or earlier.view != change.view:
        return
    if certificate_digest(earlier.certificate) == certificate_digest(change.certificate):
        return
    _report_equivocation(
        state,
        change.signer,
        Kind.VIEW_CHANGE,
        change.view,
        Height(0),
        (_to_signed_message(earlier), _to_signed_message(change)),
    )


def _to_signed_message(change: ViewChange) -> SignedMessage:
    """Convert a view change to the statement format used in evidence."""
    certificate = change.certificate
    if certificate is None:
        return build_view_change_statement(0, 0, 0, _NO_BLOCK, change.signature)
    return build_view_change_statement(
        certificate.phase, certificate.view, certificate.height, certificate.link, change.signature
    )


def report_double_new_view(state: PbftState, sender: NodeId, later: NewView) -> None:
    """Report the current leader if it sent a second NEW-VIEW message for this view with different
    view changes.
    """
    earlier = state.new_view
    leader = state.get_leader(later.view)
    if earlier is None or earlier.view != later.view or sender != leader:
        return
    digests = changes_digest(earlier.changes), changes_digest(later.changes)
    if digests[0] != digests[1]:
        pair = (
            build_new_view_statement(digests[0], earlier.signature),
            build_new_view_statement(digests[1], later.signature),
        )
        if not _report_equivocation(state, leader, Kind.NEW_VIEW, later.view, Height(0), pair):
            state.trace("forged-new-view", sender=sender, view=later.view)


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
