"""Linearizable reads and leadership transfer for Raft (Ongaro's thesis, sections 6.4 and 3.10).

The leader answers a read once a majority has acknowledged a heartbeat round that started after the
request, so no later leader can have committed a block that the read would miss. A lease would avoid
that round trip, but a paused process does not notice that its lease has expired (etcd issue 20418).
A follower forwards the request to its leader. If no response arrives, the replica retries until the
read times out.
"""

from tallystick.consensus.engine_api import ReadIndexResult
from tallystick.consensus.raft.elections import become_candidate
from tallystick.consensus.raft.messages import ReadIndexReply, ReadIndexRequest, TimeoutNow
from tallystick.consensus.raft.replication import broadcast_read_heartbeat
from tallystick.consensus.raft.state import READS_MAX, PendingRead, RaftState
from tallystick.network.wire.ids import NodeId, View

# -- Reads -----------------------------------------------------------------------------------------


def start_read(state: RaftState, token: int, now_ms: int) -> None:
    """Start a read index request. A leader confirms its leadership with a majority, and a follower
    asks its leader.
    """
    if state.is_leader:
        _start_leader_read(state, state.me, token, now_ms)
    elif state.leader is not None:
        state.send(ReadIndexRequest(state.setup.epoch, state.term, token), state.leader)
    else:
        state.trace("read-refused", token=token, why="no leader is known")


def on_read_index_request(
    state: RaftState, sender: NodeId, request: ReadIndexRequest, now_ms: int
) -> None:
    """Handle a follower's read index request. The follower's term is irrelevant, because leadership
    is confirmed after the request arrives.
    """
    if request.epoch == state.setup.epoch and state.is_leader and sender != state.me:
        _start_leader_read(state, sender, request.token, now_ms)


def on_read_index_reply(state: RaftState, reply: ReadIndexReply) -> None:
    """Pass the leader's read index to the replica.

    The index is valid even if the leader has since been replaced, because a majority confirmed that
    leader after our request.
    """
    if reply.epoch == state.setup.epoch:
        state.effects.append(ReadIndexResult(reply.token, reply.index))


def _start_leader_read(state: RaftState, requester: NodeId, token: int, now_ms: int) -> None:
    """As the leader, start confirming a read. The read is refused until an entry of our term is
    committed, because our commit index may be stale until then.
    """
    has_current_commit = state.log.term_at(state.commit_index) == state.term
    if not has_current_commit or len(state.reads) >= READS_MAX:
        reason = "too many wait" if has_current_commit else "nothing of our term is committed yet"
        return state.trace("read-refused", token=token, why=reason)
    state.round += 1
    state.reads.append(PendingRead(requester, token, state.commit_index, state.round))
    return broadcast_read_heartbeat(state, now_ms)


def confirm_reads(state: RaftState) -> None:
    """Respond to every pending read whose heartbeat round a majority has acknowledged."""
    if not state.is_leader or not state.reads:
        return
    rounds = {peer: progress.round for peer, progress in state.progress.items()}
    rounds[state.me] = state.round
    confirmed_round = state.configuration.committed_index(rounds)
    confirmed_reads = [read for read in state.reads if read.round <= confirmed_round]
    state.reads = state.reads[len(confirmed_reads) :]
    for read in confirmed_reads:
        if read.requester == state.me:
            state.effects.append(ReadIndexResult(read.token, read.index))
        else:
            state.send(ReadIndexReply(state.setup.epoch, read.token, read.index), read.requester)


# -- Leadership transfer ---------------------------------------------------------------------------


def start_leadership_transfer(state: RaftState, target: NodeId | None, now_ms: int) -> None:
    """Start a leadership transfer to a connected validator, or to the one with the longest log if
    `target` is None.

    No blocks are proposed until the target starts its election or the transfer times out.
    """
    candidates = [peer for peer in state.progress if peer in state.connected]
    if target is None and candidates:
        target = max(candidates, key=lambda peer: (state.progress[peer].match, -peer))
    if not state.is_leader or target not in candidates:
        return state.trace("transfer-refused", to=target)
    state.transfer_to = target
    state.transfer_until_ms = now_ms + state.election_timer.timeout_max_ms
    state.timeout_now_sent = False
    return state.trace("transfer", term=state.term, to=target)


def maybe_send_timeout_now(state: RaftState) -> None:
    """Send `TimeoutNow` to the transfer target once it has our entire log."""
    target = state.transfer_to
    if not state.is_leader or target is None or state.timeout_now_sent:
        return
    progress = state.progress.get(target)
    if progress is not None and progress.match == state.log.last_height:
        state.timeout_now_sent = True
        state.send(TimeoutNow(state.setup.epoch, state.term), target)


def force_election(state: RaftState, term: View, now_ms: int) -> None:
    """Start an election immediately to replace a leader that is unable to include a pending
    transaction in a block.

    The election runs as if that leader had transferred leadership to us.
    """
    if (
        term == state.term
        and not state.is_leader
        and state.may_campaign
        and not state.is_campaign_blocked(now_ms)
    ):
        become_candidate(state, now_ms, transfer=True)


def on_timeout_now(state: RaftState, sender: NodeId, message: TimeoutNow, now_ms: int) -> None:
    """Start an election immediately in response to the leader's `TimeoutNow` message."""
    if message.epoch != state.setup.epoch or message.term != state.term or sender != state.leader:
        return
    if not state.is_campaign_blocked(now_ms):
        become_candidate(state, now_ms, transfer=True)
