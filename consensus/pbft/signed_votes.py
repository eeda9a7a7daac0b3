"""Tracks the latest signed consensus messages from each other validator, so that a validator can
ask us what it has signed and detect that it was restored from an old backup.

The highest message of each kind is kept (see `consensus.accountability.rollback_detection`), and
only in memory. After a restart, only the statements in our certificates and our NEW-VIEW message
remain.
"""

from tallystick.consensus.accountability import rollback_detection
from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsRequest,
    Statement,
    has_valid_signature,
    kind_of,
    voted_in,
)
from tallystick.consensus.engine_api import Block
from tallystick.consensus.pbft.messages import NewView, Proposal, ViewChange, Vote, changes_digest
from tallystick.consensus.pbft.state import PbftState
from tallystick.network.proofs.equivocation import (
    Kind,
    SignedMessage,
    block_statement,
    new_view_statement,
    view_change_statement,
)
from tallystick.network.wire.ids import Height, Link, NodeId, View

NO_HEIGHT = Height(0)


# -- Replying --------------------------------------------------------------------------------------


def on_ask(state: PbftState, sender: NodeId, asked: SignedStatementsRequest, now_ms: int) -> None:
    """Reply to a validator's rollback check with the statements that we have seen from its key."""
    if sender != state.setup.me and state.may_check(sender, now_ms):
        rollback_detection.answer(state, sender, asked, held(state, sender))


def held(state: PbftState, signer: NodeId) -> tuple[Statement, ...]:
    """Return the latest validly signed consensus message of each kind that we have from the given
    validator.

    Messages are ranked by view and height. They may have been received directly, or found in our
    certificates or NEW-VIEW message.
    """
    known = [_statement(each) for each in state.heard_of.get(signer, {}).values()]
    known += voted_in((state.high, state.final_certificate), signer)
    if state.new_view is not None:
        known += [_change(each) for each in state.new_view.changes if each.signer == signer]
    highest: dict[int, Statement] = {}
    for each in sorted(known, key=lambda each: (each.kind, each.view, each.height), reverse=True):
        if each.kind not in highest and has_valid_signature(state, signer, each):
            highest[each.kind] = each
    return tuple(highest.values())


# -- Recording -------------------------------------------------------------------------------------


def record_vote(state: PbftState, sender: NodeId, vote: Vote) -> None:
    """Record a validator's vote if it is the latest PREPARE or COMMIT, by view and height, that we
    have seen from that validator.

    Every vote passes through here, so the signature is verified only when a rollback check asks for
    it. A validator that sends invalid votes only hides its own valid ones, and `held` filters the
    invalid ones out.
    """
    kind, heard = kind_of(vote.phase), state.heard_of[sender]
    known = heard.get(kind)
    if known is None or (vote.view, vote.height) > (known.view, known.height):
        heard[kind] = vote


def record_proposal(state: PbftState, sender: NodeId, proposal: Proposal, block: Block) -> None:
    """Record a proposal if it is the highest that we have seen from this leader."""
    if _news(state, sender, Kind.PROPOSAL, proposal.view, block.height):
        said = block_statement(block.link, block.parent_link, proposal.signature)
        _keep(state, sender, Kind.PROPOSAL, proposal.view, block.height, said)


def record_view_change(state: PbftState, change: ViewChange) -> None:
    """Record a view change if it is the highest that we have seen from its signer."""
    if _news(state, change.signer, Kind.VIEW_CHANGE, change.view, NO_HEIGHT):
        said = _change(change).said
        _keep(state, change.signer, Kind.VIEW_CHANGE, change.view, NO_HEIGHT, said)


def record_new_view(state: PbftState, new_view: NewView) -> None:
    """Record a NEW-VIEW message if it is the highest that we have seen from its leader."""
    leader = state.leader_of(new_view.view)
    if _news(state, leader, Kind.NEW_VIEW, new_view.view, NO_HEIGHT):
        said = new_view_statement(changes_digest(new_view.changes), new_view.signature)
        _keep(state, leader, Kind.NEW_VIEW, new_view.view, NO_HEIGHT, said)


def _news(state: PbftState, signer: NodeId, kind: Kind, view: View, height: Height) -> bool:
    """Return True if a signed message is from another validator and has a later view or height than
    the last one of its kind that we recorded from that validator.
    """
    known = state.heard_of[signer].get(kind)
    above = known is None or (view, height) > (known.view, known.height)
    return above and signer != state.setup.me


def _keep(
    state: PbftState, signer: NodeId, kind: Kind, view: View, height: Height, said: SignedMessage
) -> None:
    state.heard_of[signer][kind] = Statement(kind, view, height, said)


def _statement(heard: Vote | Statement) -> Statement:
    if isinstance(heard, Statement):
        return heard
    said = block_statement(heard.link, heard.parent_link, heard.signature)
    return Statement(kind_of(heard.phase), heard.view, heard.height, said)


def _change(change: ViewChange) -> Statement:
    shown = change.certificate
    if shown is None:
        said = view_change_statement(0, 0, 0, Link(bytes(32)), change.signature)
    else:
        said = view_change_statement(
            shown.phase, shown.view, shown.height, shown.link, change.signature
        )
    return Statement(Kind.VIEW_CHANGE, change.view, NO_HEIGHT, said)
