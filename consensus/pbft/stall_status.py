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
    if state.halted:
        return _build_wait_status(state, Phase.PEOPLE, (), 0, f"operator action: {state.alarm}")
    if not state.has_quorum_connected:
        missing_nodes = find_missing_nodes(state.members, {state.setup.node_id, *state.connected})
        needed_count = state.quorum - 1 - len(state.connected)
        description = f"a connection to {format_required_members(needed_count, missing_nodes)}"
        return _build_wait_status(
            state, Phase.CONNECTIONS, missing_nodes, needed_count, description
        )
    if state.pending_rollback_check is not None:
        return _build_wait_status(state, *state.pending_rollback_check.describe_wait(state.setup))
    return _describe_active_view_wait(state) if state.active else _describe_view_change_wait(state)


def _build_wait_status(
    state: PbftState,
    phase: Phase,
    missing_nodes: tuple[NodeId, ...],
    needed_count: int,
    description: str,
) -> WaitStatus:
    since_ms = state.view_timer.next_block_due_ms
    return WaitStatus(
        phase, missing_nodes, needed_count, since_ms, state.final_height + 1, description
    )


def _describe_view_change_wait(state: PbftState) -> WaitStatus:
    """Report what a view change still needs: more VIEW-CHANGE messages, or the NEW-VIEW."""
    senders = {node for node, change in state.view_changes.items() if change.view >= state.view}
    if len(senders) < state.quorum:
        missing_nodes = find_missing_nodes(state.members, senders)
        needed_count = state.quorum - len(senders)
        required_members = format_required_members(needed_count, missing_nodes)
        description = f"VIEW-CHANGE messages for view {state.view} from {required_members}"
        return _build_wait_status(
            state, Phase.VIEW_CHANGES, missing_nodes, needed_count, description
        )
    hint = _format_next_view_hint(state)
    description = f"the NEW-VIEW message from member {state.leader} for view {state.view}{hint}"
    return _build_wait_status(state, Phase.NEW_VIEW, (state.leader,), 1, description)


def _format_next_view_hint(state: PbftState) -> str:
    """Return the end of a stall message, which tells the operator whether the next view change is
    likely to restore progress.

    Once every validator has failed as leader, it will not, because some validators cannot reach
    each other.
    """
    if state.view_timer.failed_views < len(state.members):
        return ", or the next view, which starts automatically"
    return (
        f"; {state.view_timer.failed_views} views in a row produced no block, so another view "
        "change will not help. Check what each member is waiting for: two of them may be "
        "disconnected from each other"
    )


def _describe_active_view_wait(state: PbftState) -> WaitStatus:
    """Report what the next block needs in order to become final in the current view: a proposal,
    our validation, PREPARE votes or COMMIT votes.
    """
    pending_heights = [height for height in state.proposals if height > state.final_height]
    if not pending_heights:
        return _describe_proposal_wait(state)
    height = min(pending_heights)
    block_hash = state.proposals[height]
    if state.own_prepares.get(height) != block_hash and block_hash not in state.refused_blocks:
        description = "this node's vote: it is still validating the proposed block"
        return _build_wait_status(state, Phase.JUDGEMENT, (state.setup.node_id,), 1, description)
    if height not in state.prepared_heights:
        return _describe_vote_wait(state, Phase.PREPARES, VotePhase.PREPARE, height, block_hash)
    return _describe_vote_wait(state, Phase.COMMITS, VotePhase.COMMIT, height, block_hash)


def _describe_vote_wait(
    state: PbftState, phase: Phase, vote_phase: VotePhase, height: Height, block_hash: Link
) -> WaitStatus:
    ballots = state.ballots.get((state.view, height, vote_phase), {})
    voters = {node for node, vote in ballots.items() if vote.link == block_hash}
    missing_voters = find_missing_nodes(state.members, voters)
    needed_count = max(0, state.quorum - len(voters))
    description = (
        f"{vote_phase.name} votes for height {height} in view {state.view} from "
        f"{format_required_members(needed_count, missing_voters)}"
    )
    if block_hash in state.refused_blocks:
        description += "; this node refused the block itself"
    return _build_wait_status(state, phase, missing_voters, needed_count, description)


def _describe_proposal_wait(state: PbftState) -> WaitStatus:
    """Report why the current view has no proposal for the next block yet."""
    leader = state.leader
    tip = state.tip
    is_tip_missing = (
        tip is not None and tip.height > state.final_height and tip.link not in state.blocks
    )
    if state.is_leader and is_tip_missing:
        peers = find_missing_nodes(state.members, {state.setup.node_id})
        description = f"the contents of the certified block, from one of {format_members(peers)}"
        return _build_wait_status(state, Phase.TIP, peers, 1, description)
    if state.is_leader and state.building_on is not None:
        return _build_wait_status(
            state, Phase.OWN_BLOCK, (leader,), 1, "the block that this node is building"
        )
    description = f"a proposal from member {leader}{_format_next_view_hint(state)}"
    return _build_wait_status(state, Phase.PROPOSAL, (leader,), 1, description)
