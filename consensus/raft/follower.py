"""The follower's side of Raft log replication: appending and acknowledging the leader's entries
(Ongaro's thesis, section 3.5).

An entry passes the consistency check if the follower's log contains the preceding entry. Its block
must also be valid and execute to the proposed block hash. Only then may it replace an entry from an
older term at the same height, and never a committed one. An entry is acknowledged once it is
durable.

The replica validates blocks. The leader's side is in `consensus.raft.replication`.
"""

from tallystick.consensus.engine_api import (
    BlockValidated,
    CacheBlock,
    PersistBlock,
    ValidateBlock,
    ValidationResult,
    ViewEntered,
)
from tallystick.consensus.raft.elections import advance_term
from tallystick.consensus.raft.log import Entry
from tallystick.consensus.raft.messages import AppendAck, AppendEntries, AppendReject, Declined
from tallystick.consensus.raft.state import HEIGHTS_AHEAD_MAX, RaftState, Role
from tallystick.network.wire.ids import Height, Link, NodeId, View

_ZERO_HASH = Link(bytes(32))


# -- AppendEntries ---------------------------------------------------------------------------------


def on_append_entries(
    state: RaftState, sender: NodeId, request: AppendEntries, now_ms: int
) -> None:
    """Handle `AppendEntries`: follow the sender if its term is current, queue new entries for
    validation, and reply with `AppendAck` or `AppendReject`.
    """
    if request.epoch != state.setup.epoch or sender == state.me:
        return None
    if request.term < state.term:
        # The sender must learn our later term, or it could never lead us again (etcd issue 8243).
        return _send_append_reject(state, sender, request)
    if request.term > state.term:
        advance_term(state, request.term, now_ms)
    if not _accept_leader(state, sender, now_ms):
        return None
    entries = _decode_entries(state, request)
    if entries is None:
        return state.trace("garbage", sender=sender, reason="entries that do not chain")
    last_height = request.prev_height + len(entries)
    if request.prev_height < state.final_height:
        # Our final blocks are committed, so the leader's log contains them too.
        entries = [entry for entry in entries if entry.block.height > state.final_height]
    elif _get_term_at(state, request.prev_height) != request.prev_term:
        # The consistency check of section 3.5 failed.
        return _send_append_reject(state, sender, request)
    state.leader_commit = max(state.leader_commit, request.commit)
    prev_match_height = min(last_height, max(request.prev_height, state.final_height))
    match_height = _queue_entries(state, prev_match_height, entries)
    if match_height is None:
        return None
    state.verified_height = max(state.verified_height, match_height)
    advance_commit(state)
    has_all_entries = bool(request.entries) and match_height == last_height
    if request.round or has_all_entries:
        _send_append_ack(state, min(Height(last_height), state.verified_height), request.round)
    return None


def _accept_leader(state: RaftState, sender: NodeId, now_ms: int) -> bool:
    """Accept the sender as the leader of this term. If the term already has another leader, which
    no crash can explain, raise an alert and return False.
    """
    if state.is_leader or (state.leader is not None and state.leader != sender):
        state.raise_alert_once(
            f"members {state.leader} and {sender} both claim to be the leader of term {state.term}",
            halt=True,
        )
        return False
    state.election_timer.on_leader_contact(now_ms)
    if state.role is not Role.FOLLOWER:
        state.role = Role.FOLLOWER
        state.votes.clear()
    if state.leader is None:
        state.leader = sender
        state.validating = None
        state.effects.append(ViewEntered(state.term))
        state.trace("follows", term=state.term, leader=sender)
    return True


def _decode_entries(state: RaftState, request: AppendEntries) -> list[Entry] | None:
    """Decode the entries of an `AppendEntries` message. Return None if the blocks do not form a
    chain, or if the terms decrease or exceed the leader's.
    """
    entries: list[Entry] = []
    prev_height = request.prev_height
    prev_term = request.prev_term
    prev_hash: Link | None = None
    for wire_entry in request.entries:
        block = state.setup.describe(wire_entry.block)
        if block is None or block.height != prev_height + 1:
            return None
        if not prev_term <= wire_entry.term <= request.term:
            return None
        if prev_hash is not None and block.parent_link != prev_hash:
            return None
        if wire_entry.carried and not (block.closes and wire_entry.term == request.term):
            return None
        entries.append(Entry(wire_entry.term, block, wire_entry.carried))
        prev_height, prev_term, prev_hash = block.height, wire_entry.term, block.link
    return entries


def _get_term_at(state: RaftState, height: int) -> View | None:
    """Return the term of the queued or logged entry at `height`, or None if there is no such
    entry.
    """
    if height == state.final_height:
        return state.final_term
    incoming = state.queued_entries
    if incoming and height >= incoming[0].block.height:
        index = height - incoming[0].block.height
        return incoming[index].term if index < len(incoming) else None
    return state.log.term_at(height)


def _queue_entries(state: RaftState, prev_match_height: int, entries: list[Entry]) -> Height | None:
    """Queue the leader's new entries for validation, and return the height up to which our log
    matches the leader's. Queued entries do not count toward that height.

    `prev_match_height` is a height at which both logs are known to match. If the entries contradict
    settled state, raise an alert and return None.
    """
    match_height = prev_match_height
    if state.queued_entries:
        match_height = min(match_height, state.queued_entries[0].block.height - 1)
    for entry in entries:
        block = entry.block
        if block.height > state.log.last_height + HEIGHTS_AHEAD_MAX:
            break
        own_entry = _get_entry(state, block.height)
        violation = _find_protocol_violation(state, entry, own_entry)
        if violation is not None:
            state.raise_alert_once(violation, halt=True)
            return None
        if own_entry is not None and own_entry.term == entry.term:
            if not state.queued_entries or block.height < state.queued_entries[0].block.height:
                match_height = block.height
            continue
        if own_entry is not None and block.closes:
            # The epoch's last block does not count as verified until this entry is in our log.
            state.verified_height = min(state.verified_height, Height(block.height - 1))
        if block.link in state.declined_blocks and not _handle_resent_declined_entry(state, entry):
            break
        state.queued_entries.append(entry)
        state.effects.append(CacheBlock(block))
    return Height(match_height)


def _find_protocol_violation(state: RaftState, entry: Entry, own_entry: Entry | None) -> str | None:
    """Return an alert message if the leader's entry violates Raft's guarantees in a way that no
    crash could cause. Otherwise return None.

    That is the case if the entry differs from a settled entry, is a second block at the same term
    and height, or extends the last block of the epoch. A later leader may resend that last block
    under its own term; it is the same block and remains settled.
    """
    block = entry.block
    height = block.height
    parent_entry = _get_entry(state, height - 1)
    if parent_entry is not None and parent_entry.block.closes:
        return (
            f"the leader of term {state.term} sent a block above height {height - 1}, which is the "
            "last block of the epoch"
        )
    if own_entry is None or own_entry.term != entry.term:
        is_same_block = (
            entry.carried and own_entry is not None and own_entry.block.link == block.link
        )
        is_settled = height <= max(state.commit_index, state.verified_height) or bool(
            state.queued_entries
        )
        if own_entry is not None and is_settled and not is_same_block:
            return (
                f"the leader of term {state.term} sent a block that contradicts the settled block "
                f"at height {height}"
            )
        if not _has_parent_hash(state, block.parent_link, height):
            return (
                f"the parent of the leader's block at height {height} does not match this node's "
                "log"
            )
    elif own_entry.block.link != block.link:
        return f"received two different blocks for term {entry.term} at height {height}"
    return None


def _get_entry(state: RaftState, height: int) -> Entry | None:
    """Return the queued or logged entry at `height`, or None."""
    incoming = state.queued_entries
    if incoming and height >= incoming[0].block.height:
        index = height - incoming[0].block.height
        return incoming[index] if index < len(incoming) else None
    return state.log.get_entry(height)


def _has_parent_hash(state: RaftState, parent_link: Link, height: int) -> bool:
    previous = _get_entry(state, height - 1)
    if previous is not None:
        return previous.block.link == parent_link
    if height - 1 == state.final_height:
        return state.final_link == parent_link
    return state.log.block_hash_at(height - 1) == parent_link


# -- Replies ---------------------------------------------------------------------------------------


def _send_append_reject(state: RaftState, sender: NodeId, request: AppendEntries) -> None:
    """Reject an `AppendEntries` message, with a hint that tells the leader where our logs may still
    match.

    The hint is our last entry below the rejected one whose term is not later than the rejected
    entry's.
    """
    log = state.log
    possible_match = log.find_last_height_by_term(request.prev_term, request.prev_height - 1)
    hint_height = max(possible_match, state.final_height)
    hint_term = state.final_term if hint_height == state.final_height else log.term_at(hint_height)
    heartbeat_round = request.round if request.term == state.term else 0
    rejection = AppendReject(
        state.setup.epoch,
        state.term,
        request.prev_height,
        hint_height,
        hint_term or View(0),
        heartbeat_round,
    )
    state.send_after_sync(rejection, sender)


def _send_append_ack(state: RaftState, match: Height, round_: int) -> None:
    """Tell the leader, after the next sync, that our log matches its log up to `match`."""
    if state.leader is not None:
        ack = AppendAck(state.setup.epoch, state.term, match, round_, state.final_height)
        state.send_after_sync(ack, state.leader)


def advance_commit(state: RaftState) -> None:
    """Advance our commit index to the leader's, but no further than our log is known to match the
    leader's.
    """
    state.commit_index = Height(
        max(state.commit_index, min(state.leader_commit, state.verified_height))
    )


# -- Validation ------------------------------------------------------------------------------------


def validate_next_entry(state: RaftState) -> None:
    """Request validation of the next block. Blocks restored from the persisted log come before
    those that the leader sent.
    """
    entry = _find_next_unexecuted(state)
    if entry is None:
        return
    block = entry.block
    is_fresh = (
        entry.term == state.term
        and not entry.carried
        and block.height > max(state.leader_commit, state.commit_index)
    )
    is_restored = state.log.block_hash_at(block.height) == block.link
    checks_timestamp = is_fresh and not is_restored
    if state.validating is not None:
        validating_hash, is_checking_timestamp = state.validating
        is_busy = validating_hash != block.link
        if is_busy or is_checking_timestamp == checks_timestamp:
            return
    state.validating = (block.link, checks_timestamp)
    term_age = state.guard.count_views_between(state.final_term, state.term)
    state.effects.append(ValidateBlock(state.term, block, checks_timestamp, term_age))


def _find_next_unexecuted(state: RaftState) -> Entry | None:
    for height in range(state.final_height + 1, state.log.last_height + 1):
        entry = state.log.get_entry(height)
        if entry is not None and entry.block.link not in state.executed_blocks:
            incoming = state.queued_entries
            if incoming and incoming[0].block.height <= height:
                break  # about to be replaced
            return None if entry.block.link in state.declined_blocks else entry
    return state.queued_entries[0] if state.queued_entries else None


def on_validated(state: RaftState, event: BlockValidated) -> None:
    """Append a block to the log if it passed validation, and decline it otherwise."""
    if event.view != state.term or state.validating is None:
        return
    validating_hash, _ = state.validating
    if event.link != validating_hash:
        return
    state.validating = None
    entry = _find_next_unexecuted(state)
    if entry is None or entry.block.link != event.link:
        return
    is_queued = bool(state.queued_entries) and entry is state.queued_entries[0]
    if event.verdict is not ValidationResult.AGREE:
        in_log = state.log.block_hash_at(entry.block.height) == event.link
        _decline_entry(state, entry, event, in_log)
    elif is_queued:
        _append_entry(state, Entry(entry.term, event.complete_block or entry.block, entry.carried))
    else:
        state.executed_blocks.add(event.link)


def _append_entry(state: RaftState, entry: Entry) -> None:
    """Append the leader's next validated entry to our log, replacing any conflicting entries from
    older terms. Acknowledge it once it is durable.
    """
    block = entry.block
    is_allowed = state.guard.may_prepare(
        state.term, block.height, block.link, block.parent_link, state.final_link
    )
    if not is_allowed:
        state.trace("guard-refused", kind="append", height=block.height)
        state.queued_entries.clear()
        return
    del state.queued_entries[0]
    if block.height <= state.log.last_height:
        dropped_entries = state.log.truncate_from(block.height)
        dropped_hashes = [dropped_entry.block.link for dropped_entry in dropped_entries]
        state.executed_blocks.difference_update(dropped_hashes)
        is_reappend = dropped_hashes == [block.link]
        state.trace(
            "take-again" if is_reappend else "truncate",
            term=state.term,
            height=block.height,
            entries=len(dropped_entries),
        )
    state.log.append(entry)
    state.executed_blocks.add(block.link)
    state.verified_height = block.height
    state.must_persist = state.must_persist_guard = True
    state.effects.append(PersistBlock(block))
    _send_append_ack(state, block.height, 0)
    advance_commit(state)
    state.trace("append", term=state.term, height=block.height, link=block.link)


def _decline_entry(state: RaftState, entry: Entry, event: BlockValidated, in_log: bool) -> None:
    """Decline a block that failed validation and notify the leader.

    `in_log` is True if the block was already in our log at startup. In that case, raise an alert
    instead of notifying the leader.
    """
    block = entry.block
    own_hash: Link | None = None
    if event.verdict is ValidationResult.DISAGREE:
        own_hash = event.own_link or _ZERO_HASH
    state.declined_blocks[block.link] = (event.verdict, own_hash)
    state.trace("declined", height=block.height, link=block.link, verdict=event.verdict.value)
    if in_log:
        # We acknowledged this block before the restart and now get a different result, so this
        # release must not become leader.
        state.abandoned_blocks.add(block.link)
        state.raise_alert_once(
            f"the block at height {block.height} in this node's log gives a different "
            "execution result than before the restart"
        )
        return
    state.queued_entries.clear()
    _send_declined(state, entry, own_hash)


def _handle_resent_declined_entry(state: RaftState, entry: Entry) -> bool:
    """Handle a block that we declined earlier and that the leader has resent. Return True if it
    should be validated again.

    It is validated again once it is committed, because its timestamp is then no longer checked.
    """
    result, own_hash = state.declined_blocks[entry.block.link]
    if entry.block.height <= state.leader_commit:
        if result is ValidationResult.DISAGREE:
            state.raise_alert_once(
                f"a majority committed the block at height {entry.block.height}, but this "
                "node's execution result differs",
                halt=True,
            )
            return False
        del state.declined_blocks[entry.block.link]
        return True
    _send_declined(state, entry, own_hash)
    return False


def _send_declined(state: RaftState, entry: Entry, own_link: Link | None) -> None:
    if state.leader is not None:
        epoch, block = state.setup.epoch, entry.block
        state.send(Declined(epoch, state.term, block.height, block.link, own_link), state.leader)
