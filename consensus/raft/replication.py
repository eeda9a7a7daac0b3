"""The leader's side of Raft log replication: proposing, sending and committing blocks (Ongaro's
thesis, sections 3.5, 3.6.2 and 10.2.1).

A block of the current term is committed once a majority has acknowledged it. Blocks from earlier
terms are committed only indirectly, so every term starts with an empty block. The leader sends a
block to its followers in parallel with its own disk write, and counts its own acknowledgement once
that write is durable.

See `consensus.raft.follower` for the follower's side, `consensus.raft.countersignatures` for
certificates, and `consensus.raft.read_index_and_transfer` for reads and leadership transfer.
"""

from tallystick.consensus.engine_api import Block, BlockMade, MakeBlock, PersistBlock
from tallystick.consensus.raft.elections import advance_term, step_down
from tallystick.consensus.raft.log import Entry
from tallystick.consensus.raft.messages import (
    ENTRIES_PER_APPEND_MAX,
    AppendAck,
    AppendEntries,
    AppendReject,
    Decided,
    Declined,
    LogEntry,
)
from tallystick.consensus.raft.state import Progress, RaftState
from tallystick.network.wire import bounds
from tallystick.network.wire.ids import Height, NodeId

APPEND_BYTES_MAX = bounds.CONSENSUS_MESSAGE_BYTES_MAX // 2
"""Maximum total size of the blocks in one `AppendEntries` message. A single block may exceed it."""


# -- Proposing -------------------------------------------------------------------------------------


def due_ms(state: RaftState) -> int | None:
    """Return the earliest time at which we may propose another block, or None if another event must
    happen first.
    """
    if state.log.closed:
        return None  # the epoch's last block: the next engine builds on it
    return state.batching.due_ms(state.in_flight, state.batching.last_proposal_ms)


def propose(state: RaftState, now_ms: int) -> None:
    """Ask the replica to build a block if one is due. The first block of a term is empty and
    ignores the pipeline limit.
    """
    if not state.leads or state.making is not None or not state.tail_executed:
        return
    empty = not state.opened
    if state.opened:
        if state.transfer_to is not None:
            return
        at_ms = due_ms(state)
        if at_ms is None or now_ms < at_ms:
            return
    if not state.in_flight:
        state.owed_since_ms = now_ms
    state.making = state.log.last_link
    state.out.append(MakeBlock(Height(state.log.last_height + 1), state.making, empty))


def on_block_made(state: RaftState, made: BlockMade, now_ms: int) -> None:
    """Append the block that the replica has just built to the log. It is persisted and replicated
    in parallel.
    """
    if state.making != made.parent_link:
        return None  # we lost leadership in the meantime
    state.making = None
    block = made.block
    if not state.leads or state.log.last_link != made.parent_link:
        return None
    if not guard_allows_entry(state, block):
        return step_down(state, "the guard refuses our block", now_ms)
    state.log.append(Entry(state.term, block))
    state.executed.add(block.link)
    state.opened, state.must_persist = True, True
    state.batching.waiting = max(0, state.batching.waiting - made.transactions)
    state.batching.last_proposal_ms = now_ms
    state.out.append(PersistBlock(block))
    epoch = state.setup.epoch
    state.send_after_sync(
        AppendAck(epoch, state.term, block.height, 0, state.final_height), state.me
    )
    state.trace("propose", term=state.term, height=block.height, link=block.link)
    return None


def guard_allows_entry(state: RaftState, block: Block) -> bool:
    """Ask the double-sign guard whether we may append this block in the current term. If so, record
    it in the signing history and return True.
    """
    state.must_persist_guard = True
    return state.guard.may_prepare(
        state.term, block.height, block.link, block.parent_link, state.final_link
    )


# -- Sending ---------------------------------------------------------------------------------------


def replicate(state: RaftState, now_ms: int) -> None:
    """Send each follower its missing entries, up to the pipeline limit, and the latest commit
    index.
    """
    if not state.leads:
        return
    for peer, progress in state.progress.items():
        while progress.next <= state.log.last_height and not progress.paused:
            out = progress.next - 1 - progress.match
            if not progress.probing and out >= state.setup.pipeline:
                break
            _send(state, peer, progress, now_ms)
        if progress.commit_told < state.commit and not progress.probing:
            _send(state, peer, progress, now_ms, entries=False)


def send_heartbeats(state: RaftState, now_ms: int) -> None:
    """Send a heartbeat to every follower, and retransmit anything that appears to have been
    lost.
    """
    if not state.leads:
        return
    for peer, progress in state.progress.items():
        unanswered = progress.match < progress.next - 1 and progress.match == progress.match_before
        if unanswered and not progress.probing:
            progress.cut_off()
        progress.paused = False
        stands_still = progress.match == progress.match_before
        progress.match_before = progress.match
        if progress.final_height < state.final_height and (
            progress.match >= state.final_height or stands_still
        ):
            # The follower either has the block and missed the certificate, or lacks some of the
            # block's transactions. Validators stop serving individual transactions once a block is
            # final, so it must then fetch the whole block.
            _offer(state, peer, progress, now_ms)
        _send(state, peer, progress, now_ms, state.round, entries=progress.probing)


def ask_round(state: RaftState, now_ms: int) -> None:
    """Send every follower a heartbeat that it must acknowledge, to confirm that we are still the
    leader.

    The heartbeat is an empty `AppendEntries` that carries the current round number.
    """
    for peer, progress in state.progress.items():
        _send(state, peer, progress, now_ms, state.round, entries=False)


def probe(state: RaftState, peer: NodeId, now_ms: int) -> None:
    """Probe a reconnected follower to find out how much of our log it has."""
    progress = state.progress[peer]
    progress.cut_off()
    _send(state, peer, progress, now_ms, state.round)


def _send(
    state: RaftState,
    peer: NodeId,
    progress: Progress,
    now_ms: int,
    round_: int = 0,
    entries: bool = True,
) -> None:
    """Send a follower one `AppendEntries` message with the commit index and, optionally, the next
    entries that it needs.

    A nonzero `round_` requests a reply.
    """
    log = state.log
    lacks_compacted = progress.next <= log.base_height
    if lacks_compacted:
        _offer(state, peer, progress, now_ms)
    first = max(progress.next, log.base_height + 1)
    run: list[Entry] = []
    if entries and not lacks_compacted:
        count = min(state.tuning.entries_per_append, ENTRIES_PER_APPEND_MAX)
        run = log.run(first, count, APPEND_BYTES_MAX)
    prev_term = log.term_at(first - 1)
    if prev_term is None:
        return
    rows = tuple([LogEntry(entry.term, entry.block.data, entry.carried) for entry in run])
    epoch, prev = state.setup.epoch, Height(first - 1)
    if progress.probing or lacks_compacted:
        # Wait for the reply before sending more. The follower rejects the message if its log does
        # not match.
        progress.paused, round_ = True, state.round
    else:
        progress.next += len(run)
    progress.commit_told = state.commit
    state.send(AppendEntries(epoch, state.term, prev, prev_term, rows, state.commit, round_), peer)


def _offer(state: RaftState, peer: NodeId, progress: Progress, now_ms: int) -> None:
    """Send a follower our latest certificate, at most once per heartbeat interval, so that it
    fetches its missing final blocks.
    """
    if state.final_certificate is not None and (
        now_ms >= progress.offered_ms + state.clock.heartbeat_ms
    ):
        progress.offered_ms = now_ms
        state.send(Decided(state.final_certificate), peer)


# -- Replies ---------------------------------------------------------------------------------------


def on_append_ack(state: RaftState, sender: NodeId, acked: AppendAck, now_ms: int) -> None:
    """Handle an acknowledgement by recording how much of our log is durable on the follower that
    sent it, or on our own disk.

    Only this function increases `Progress.match`, and nothing decreases it.
    """
    if acked.epoch != state.setup.epoch:
        return None
    if sender == state.me:
        if state.leads and acked.term == state.term:
            state.own_match = max(state.own_match, acked.match)
        return None
    progress = _progress(state, sender, acked, now_ms)
    if progress is None:
        return None
    if acked.match > state.log.last_height:
        return state.trace("garbage", sender=sender, reason="acknowledges what was never sent")
    progress.round = max(progress.round, acked.round)
    progress.final_height = max(progress.final_height, acked.final_height)
    if acked.match >= progress.match:
        progress.match = acked.match
        # Skip entries that are already final on the follower. The next `AppendEntries` verifies
        # that they match ours.
        known = max(acked.match, min(acked.final_height, state.log.last_height))
        progress.next = max(progress.next, known + 1)
        # If the follower needs entries that we have compacted, it must fetch final blocks first.
        # Sending more would get the same reply, so wait for the next heartbeat.
        progress.probing = progress.paused = progress.next <= state.log.base_height
    return None


def on_append_reject(state: RaftState, sender: NodeId, nack: AppendReject, now_ms: int) -> None:
    """Move a follower's next index back after it rejected an `AppendEntries` message.

    The rejection only hints at where the logs may match. Entries that were acknowledged stay
    acknowledged.
    """
    if nack.epoch != state.setup.epoch or sender == state.me:
        return
    progress = _progress(state, sender, nack, now_ms)
    if progress is None:
        return
    progress.round = max(progress.round, nack.round)
    stale = nack.rejected <= progress.match or (
        progress.probing and nack.rejected != max(progress.next, state.log.base_height + 1) - 1
    )
    if stale:
        return
    hint = state.log.last_at_most(nack.hint_term, min(nack.hint_height, nack.rejected - 1))
    if nack.hint_height < state.log.base_height:
        hint = nack.hint_height
    progress.next = max(progress.match + 1, min(nack.rejected, hint + 1))
    progress.probing, progress.paused = True, progress.next <= state.log.base_height
    if progress.paused:
        _offer(state, sender, progress, now_ms)  # repeated on every heartbeat until it catches up


def _progress(
    state: RaftState, sender: NodeId, answer: AppendAck | AppendReject | Declined, now_ms: int
) -> Progress | None:
    """Return the sender's replication progress if we are the leader of the reply's term, or None.
    If that term is later than ours, advance to it.
    """
    if answer.term > state.term:
        advance_term(state, answer.term, now_ms)
        return None
    if answer.term < state.term or not state.leads:
        return None
    progress = state.progress.get(sender)
    if progress is not None:
        progress.heard_ms = now_ms
    return progress


def on_declined(state: RaftState, sender: NodeId, declined: Declined, now_ms: int) -> None:
    """Record that a follower declined our block, and step down if the block can no longer reach a
    majority.
    """
    if declined.epoch != state.setup.epoch or sender == state.me:
        return
    if _progress(state, sender, declined, now_ms) is None:
        return
    if state.log.link_at(declined.height) != declined.link:
        return
    if declined.own is not None:
        state.alarm_once(
            f"member {sender} executed the block proposed at height {declined.height} differently"
        )
    against = state.decliners.setdefault(declined.link, set())
    against.add(sender)
    in_favour = [node for node in (state.me, *state.others) if node not in against]
    if not state.configuration.won(in_favour):
        if declined.own is not None:
            state.lost.add(declined.link)
        step_down(state, f"{len(against)} members decline our block", now_ms)


# -- Committing ------------------------------------------------------------------------------------


def commit(state: RaftState) -> None:
    """Advance the commit index to the highest entry that a majority has acknowledged, provided that
    the entry is from the current term.
    """
    if not state.leads:
        return
    matches = {peer: progress.match for peer, progress in state.progress.items()}
    matches[state.me] = state.own_match
    index = state.configuration.committed_index(matches)
    if index > state.commit and state.log.term_at(index) == state.term:  # section 3.6.2, figure 3.7
        state.commit = Height(index)


def check_quorum(state: RaftState, now_ms: int) -> None:
    """Step down if a majority has not responded within the election timeout, or if a final block is
    long overdue.
    """
    span_ms = state.clock.span_ms
    heard = [peer for peer, known in state.progress.items() if now_ms < known.heard_ms + span_ms]
    if not state.configuration.won([state.me, *heard]):
        return step_down(state, "no quorum answers", now_ms)
    # If our replica cannot build a block, a validator that runs a different release may be able to.
    owes = bool(state.in_flight) or not state.opened or state.making is not None
    if owes and now_ms >= state.owed_since_ms + state.clock.stall_ms:
        return step_down(state, "nothing became final", now_ms)
    if state.transfer_to is not None and now_ms >= state.transfer_until_ms:
        state.transfer_to = None
    return None
