"""Reports to the operator what a Raft validator is waiting for.

A leader knows which acknowledgements are missing. A follower knows only who its leader is and who
has countersigned.
"""

from tallystick.consensus.raft.quorums import Tally
from tallystick.consensus.raft.state import RaftState, Role
from tallystick.consensus.stall_status import (
    Phase,
    WaitStatus,
    find_missing_nodes,
    format_members,
    format_required_members,
)
from tallystick.network.proofs.quorum_certificates import raft_quorum_size
from tallystick.network.wire.ids import NodeId


def describe_wait(state: RaftState) -> WaitStatus:
    """Return the first unmet condition for finalizing the next block."""
    if state.halted:
        return _build_wait_status(state, Phase.PEOPLE, (), 0, f"operator action: {state.alarm}")
    if not state.has_quorum_connected:
        connected_nodes = {state.me, *state.connected}
        missing_nodes = find_missing_nodes(_list_voters(state), connected_nodes)
        needed_count = _count_needed_for_majority(state, connected_nodes)
        description = f"a connection to {format_required_members(needed_count, missing_nodes)}"
        return _build_wait_status(
            state, Phase.CONNECTIONS, missing_nodes, needed_count, description
        )
    if state.pending_rollback_check is not None:
        return _build_wait_status(state, *state.pending_rollback_check.describe_wait(state.setup))
    if state.pending_restore is not None:
        description = (
            "final blocks that this node's consensus record refers to but its ledger is missing"
        )
        return _build_wait_status(
            state, Phase.CATCH_UP, tuple(sorted(state.connected)), 1, description
        )
    if state.is_leader:
        return _describe_leader_wait(state)
    if state.leader is not None:
        return _describe_follower_wait(state, state.leader)
    return _describe_election_wait(state)


def _list_voters(state: RaftState) -> tuple[NodeId, ...]:
    return state.configuration.all_members


def _count_needed_for_majority(state: RaftState, present: set[NodeId]) -> int:
    """Return how many more validators are needed for a majority."""
    shortfall = raft_quorum_size(len(state.configuration.voters)) - len(
        state.configuration.voters & present
    )
    return max(1, shortfall)


def _build_wait_status(
    state: RaftState,
    phase: Phase,
    missing_nodes: tuple[NodeId, ...],
    needed_count: int,
    description: str,
) -> WaitStatus:
    since_ms = max(state.last_final_ms, state.work_since_ms)
    if phase is Phase.PROPOSAL and not state.batcher.pending_count:
        since_ms = state.last_final_ms + state.setup.timing.idle_block_ms
    return WaitStatus(
        phase, missing_nodes, needed_count, since_ms, state.final_height + 1, description
    )


def _describe_leader_wait(state: RaftState) -> WaitStatus:
    """Report what the leader needs in order to finalize the next block."""
    height = state.final_height + 1
    if state.log.last_height < height or not state.has_opening_block:
        if state.building_on is not None:
            return _build_wait_status(
                state, Phase.OWN_BLOCK, (state.me,), 1, "the block that this node is building"
            )
        if not state.is_tail_executed:
            return _describe_validation_wait(state)
        return _build_wait_status(
            state, Phase.PROPOSAL, (state.me,), 1, "a proposal from this node, which is the leader"
        )
    if state.commit_index < height:
        acked_nodes = {
            peer for peer, progress in state.progress.items() if progress.match >= height
        }
        if state.own_match >= height:
            acked_nodes.add(state.me)
        missing_nodes = find_missing_nodes(_list_voters(state), acked_nodes)
        needed_count = _count_needed_for_majority(state, acked_nodes)
        required_members = format_required_members(needed_count, missing_nodes)
        description = f"acknowledgements of the entry at height {height} from {required_members}"
        return _build_wait_status(
            state, Phase.APPEND_ACKS, missing_nodes, needed_count, description
        )
    return _describe_countersignature_wait(state, height)


def _describe_validation_wait(state: RaftState) -> WaitStatus:
    description = "this node's vote: it is still validating a block in the log"
    return _build_wait_status(state, Phase.JUDGEMENT, (state.me,), 1, description)


def _describe_countersignature_wait(state: RaftState, height: int) -> WaitStatus:
    """Return which countersignatures are missing for the block at `height`. A countersignature of a
    descendant also counts.
    """
    signers = {
        node
        for (_, vote_height), votes in state.ballots.items()
        if vote_height >= height
        for node, vote in votes.items()
        if state.log.block_hash_at(vote_height) == vote.link
    }
    missing_nodes = find_missing_nodes(_list_voters(state), signers)
    needed_count = _count_needed_for_majority(state, signers)
    required_members = format_required_members(needed_count, missing_nodes)
    description = f"countersignatures for height {height} from {required_members}"
    return _build_wait_status(
        state, Phase.COUNTERSIGNATURES, missing_nodes, needed_count, description
    )


def _describe_follower_wait(state: RaftState, leader: NodeId) -> WaitStatus:
    """Report what a follower needs in order to finalize the next block."""
    if state.queued_entries:
        return _describe_validation_wait(state)
    height = state.final_height + 1
    if state.log.last_height < height:
        description = (
            f"a log entry from the leader, member {leader}, or the next election, which starts "
            "automatically"
        )
        return _build_wait_status(state, Phase.PROPOSAL, (leader,), 1, description)
    if state.commit_index < height:
        description = (
            f"member {leader} to commit height {height}; check its status to see whose "
            "acknowledgement is missing"
        )
        return _build_wait_status(state, Phase.APPEND_ACKS, (leader,), 1, description)
    return _describe_countersignature_wait(state, height)


def _describe_election_wait(state: RaftState) -> WaitStatus:
    """Report what a node without a leader is waiting for: votes, or the start of an election."""
    voters = _list_voters(state)
    if state.role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
        supporters = {node for node, granted in state.votes.items() if granted}
        missing_nodes = find_missing_nodes(voters, supporters)
        needed_count = _count_needed_for_majority(state, supporters)
        required_members = format_required_members(needed_count, missing_nodes)
        description = f"votes for this node in term {state.term} from {required_members}"
        if state.configuration.tally(state.votes) is Tally.LOST:
            description += "; this election is lost, and the next one starts automatically"
        return _build_wait_status(
            state, Phase.ELECTION_VOTES, missing_nodes, needed_count, description
        )
    peers = find_missing_nodes(voters, {state.me})
    description = (
        f"one of {format_members(peers)} with an up-to-date log to start an election; "
        "otherwise this node starts one shortly"
    )
    return _build_wait_status(state, Phase.LEADER, peers, 1, description)
