"""Reports to the operator what a PBFT validator is waiting for.

A block becomes final after these steps, in order: a quorum is connected, the view is active, and
the block is proposed, validated, prepared and committed. The validator is waiting for the first
step that is incomplete.
"""

from tallystick.consensus.pbft.state import PbftState
from tallystick.consensus.stall_status import (
    Phase,
    WaitStatus,
    find_missing_nodes,
    format_members,
    format_required_members,
)
from tallystick.network.wire.ids import Height, Link, NodeId
from tallystick.network.wire.vote_signing import Phase as VotePhase


def describe_wait(state: PbftState) -> WaitStatus:
    """Return the first unmet condition for finalizing the next block."""
    members, quorum = state.members, state.quorum
    if state.halted:
        return _build_waiting(state, Phase.PEOPLE, (), 0, f"operator action: {state.alarm}")
    if not state.has_quorum_connected:
        disconnected = find_missing_nodes(members, {state.setup.me, *state.connected})
        needed = quorum - 1 - len(state.connected)
        return _build_waiting(
            state,
            Phase.CONNECTIONS,
            disconnected,
            needed,
            f"a connection to {format_required_members(needed, disconnected)}",
        )
    if state.pending_rollback_check is not None:
        return _build_waiting(state, *state.pending_rollback_check.describe_wait(state.setup))
    return _describe_active_view_wait(state) if state.active else _describe_view_change_wait(state)


def _build_waiting(
    state: PbftState, phase: Phase, awaited: tuple[NodeId, ...], needed: int, unblocks: str
) -> WaitStatus:
    since_ms = state.view_timer.due_from_ms
    return WaitStatus(phase, awaited, needed, since_ms, state.final_height + 1, unblocks)


def _describe_view_change_wait(state: PbftState) -> WaitStatus:
    senders = {node for node, change in state.changes.items() if change.view >= state.view}
    if len(senders) < state.quorum:
        awaited = find_missing_nodes(state.members, senders)
        needed = state.quorum - len(senders)
        return _build_waiting(
            state,
            Phase.VIEW_CHANGES,
            awaited,
            needed,
            f"VIEW-CHANGE messages for view {state.view} from {format_required_members(needed, awaited)}",
        )
    leader = state.leader
    return _build_waiting(
        state,
        Phase.NEW_VIEW,
        (leader,),
        1,
        f"the NEW-VIEW message from member {leader} for view {state.view}{_format_next_view_hint(state)}",
    )


def _format_next_view_hint(state: PbftState) -> str:
    """Return the end of a stall message, which tells the operator whether the next view change is
    likely to restore progress.

    Once every validator has failed as leader, it will not, because some validators cannot reach
    each other.
    """
    if state.view_timer.failed < len(state.members):
        return ", or the next view, which starts automatically"
    return (
        f"; {state.view_timer.failed} views in a row produced no block, so another view "
        "change will not help. Check what each member is waiting for: two of them may be "
        "disconnected from each other"
    )


def _describe_active_view_wait(state: PbftState) -> WaitStatus:
    """Report what the next block needs in order to become final in the current view: a proposal,
    our validation, PREPARE votes or COMMIT votes.
    """
    heights = [height for height in state.proposals if height > state.final_height]
    if not heights:
        return _describe_proposal_wait(state)
    height = min(heights)
    link = state.proposals[height]
    if state.own_prepares.get(height) != link and link not in state.refused:
        description = "this node's vote: it is still validating the proposed block"
        return _build_waiting(state, Phase.JUDGEMENT, (state.setup.me,), 1, description)
    if height not in state.prepared:
        return _describe_vote_wait(state, Phase.PREPARES, VotePhase.PREPARE, height, link)
    return _describe_vote_wait(state, Phase.COMMITS, VotePhase.COMMIT, height, link)


def _describe_vote_wait(
    state: PbftState, phase: Phase, kind: VotePhase, height: Height, link: Link
) -> WaitStatus:
    ballots = state.ballots.get((state.view, height, kind), {})
    voters = {node for node, vote in ballots.items() if vote.link == link}
    awaited = find_missing_nodes(state.members, voters)
    needed = max(0, state.quorum - len(voters))
    description = (
        f"{kind.name} votes for height {height} in view {state.view} from "
        f"{format_required_members(needed, awaited)}"
    )
    if link in state.refused:
        description += "; this node refused the block itself"
    return _build_waiting(state, phase, awaited, needed, description)


def _describe_proposal_wait(state: PbftState) -> WaitStatus:
    leader, tip = state.leader, state.tip
    is_tip_missing = (
        tip is not None and tip.height > state.final_height and tip.link not in state.blocks
    )
    if state.is_leader and is_tip_missing:
        others = find_missing_nodes(state.members, {state.setup.me})
        return _build_waiting(
            state,
            Phase.TIP,
            others,
            1,
            f"the contents of the certified block, from one of {format_members(others)}",
        )
    if state.is_leader and state.building_on is not None:
        return _build_waiting(
            state, Phase.OWN_BLOCK, (leader,), 1, "the block that this node is building"
        )
    description = f"a proposal from member {leader}{_format_next_view_hint(state)}"
    return _build_waiting(state, Phase.PROPOSAL, (leader,), 1, description)
