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

_ZERO_LINK = Link(bytes(32))


# -- AppendEntries ---------------------------------------------------------------------------------


def on_append_entries(state: RaftState, sender: NodeId, append: AppendEntries, now_ms: int) -> None:
    """Handle `AppendEntries`: follow the sender if its term is current, queue new entries for
    validation, and reply with `AppendAck` or `AppendReject`.
    """
    if append.epoch != state.setup.epoch or sender == state.me:
        return None
    if append.term < state.term:
        # The sender must learn our later term, or it could never lead us again (etcd issue 8243).
        return _send_append_reject(state, sender, append)
    if append.term > state.term:
        advance_term(state, append.term, now_ms)
    if not _accept_leader(state, sender, now_ms):
        return None
    entries = _decode_entries(state, append)
    if entries is None:
        return state.trace("garbage", sender=sender, reason="entries that do not chain")
    last_height = append.prev_height + len(entries)
    if append.prev_height < state.final_height:
        # Our final blocks are committed, so the leader's log contains them too.
        entries = [entry for entry in entries if entry.block.height > state.final_height]
    elif (
        _get_term_at(state, append.prev_height) != append.prev_term
    ):  # section 3.5: the consistency check
        return _send_append_reject(state, sender, append)
    state.leader_commit = max(state.leader_commit, append.commit)
    match_height = _queue_entries(
        state, min(last_height, max(append.prev_height, state.final_height)), entries
    )
    if match_height is None:
        return None
    state.verified_height = max(state.verified_height, match_height)
    advance_commit(state)
    if append.round or (append.entries and match_height == last_height):
        _send_append_ack(state, min(Height(last_height), state.verified_height), append.round)
    return None


def _accept_leader(state: RaftState, sender: NodeId, now_ms: int) -> bool:
    """Accept the sender as the leader of this term. If the term already has another leader, which
    no crash can explain, raise an alert and return False.
    """
    if state.is_leader or (state.leader is not None and state.leader != sender):
        state.raise_alert_once(
            f"members {state.leader} and {sender} both claim to be the leader of term {state.term}",
            True,
        )
        return False
    state.clock.on_leader_contact(now_ms)
    if state.role is not Role.FOLLOWER:
        state.role = Role.FOLLOWER
        state.votes.clear()
    if state.leader is None:
        state.leader, state.validating = sender, None
        state.effects.append(ViewEntered(state.term))
        state.trace("follows", term=state.term, leader=sender)
    return True


def _decode_entries(state: RaftState, append: AppendEntries) -> list[Entry] | None:
    """Decode the entries of an `AppendEntries` message. Return None if the blocks do not form a
    chain, or if the terms decrease or exceed the leader's.
    """
    entries: list[Entry] = []
    height, term, link = append.prev_height, append.prev_term, None
    for wire_entry in append.entries:
        block = state.setup.describe(wire_entry.block)
        if (
            block is None
            or block.height != height + 1
            or not term <= wire_entry.term <= append.term
        ):
            return None
        if link is not None and block.parent_link != link:
            return None
        if wire_entry.carried and not (block.closes and wire_entry.term == append.term):
            return None
        entries.append(Entry(wire_entry.term, block, wire_entry.carried))
        height, term, link = block.height, wire_entry.term, block.link
    return entries


def _get_term_at(state: RaftState, height: int) -> View | None:
    """Return the term of the queued or logged entry at `height`, or None if there is no such
    entry.
    """
    if height == state.final_height:
        return state.final_term
    incoming = state.incoming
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
    match_height = (
        min(prev_match_height, state.incoming[0].block.height - 1)
        if state.incoming
        else prev_match_height
    )
    for entry in entries:
        block = entry.block
        if block.height > state.log.last_height + HEIGHTS_AHEAD_MAX:
            break
        existing = _get_entry(state, block.height)
        violation = _find_protocol_violation(state, entry, existing)
        if violation is not None:
            state.raise_alert_once(violation, halt=True)
            return None
        if existing is not None and existing.term == entry.term:
            if not state.incoming or block.height < state.incoming[0].block.height:
                match_height = block.height
            continue
        if existing is not None and block.closes:
            # until it is in our log too
            state.verified_height = min(state.verified_height, Height(block.height - 1))
        if block.link in state.declined and not _handle_resent_declined_entry(state, entry):
            break
        state.incoming.append(entry)
        state.effects.append(CacheBlock(block))
    return Height(match_height)


def _find_protocol_violation(state: RaftState, entry: Entry, existing: Entry | None) -> str | None:
    """Return an alert message if the leader's entry violates Raft's guarantees in a way that no
    crash could cause. Otherwise return None.

    That is the case if the entry differs from a settled entry, is a second block at the same term
    and height, or extends the last block of the epoch. A later leader may resend that last block
    under its own term; it is the same block and remains settled.
    """
    block, height = entry.block, entry.block.height
    previous = _get_entry(state, height - 1)
    if previous is not None and previous.block.closes:
        return (
            f"the leader of term {state.term} sent a block above height {height - 1}, which is the "
            "last block of the epoch"
        )
    if existing is None or existing.term != entry.term:
        is_same_block = entry.carried and existing is not None and existing.block.link == block.link
        is_settled = height <= max(state.commit, state.verified_height) or bool(state.incoming)
        if existing is not None and is_settled and not is_same_block:
            return (
                f"the leader of term {state.term} sent a block that contradicts the settled block "
                f"at height {height}"
            )
        if not _has_parent_link(state, block.parent_link, height):
            return (
                f"the parent of the leader's block at height {height} does not match this node's "
                "log"
            )
    elif existing.block.link != block.link:
        return f"received two different blocks for term {entry.term} at height {height}"
    return None


def _get_entry(state: RaftState, height: int) -> Entry | None:
    """Return the queued or logged entry at `height`, or None."""
    incoming = state.incoming
    if incoming and height >= incoming[0].block.height:
        index = height - incoming[0].block.height
        return incoming[index] if index < len(incoming) else None
    return state.log.entry(height)


def _has_parent_link(state: RaftState, parent_link: Link, height: int) -> bool:
    """Return True if the block just below `height` has the hash `parent_link`."""
    previous = _get_entry(state, height - 1)
    if previous is not None:
        return previous.block.link == parent_link
    if height - 1 == state.final_height:
        return state.final_link == parent_link
    return state.log.link_at(height - 1) == parent_link


# -- Replies ---------------------------------------------------------------------------------------


def _send_append_reject(state: RaftState, sender: NodeId, append: AppendEntries) -> None:
    """Reject an `AppendEntries` message, with a hint that tells the leader where our logs may still
    match.

    The hint is our last entry below the rejected one whose term is not later than the rejected
    entry's.
    """
    log = state.log
    hint = max(
        log.find_last_height_by_term(append.prev_term, append.prev_height - 1), state.final_height
    )
    hint_term = state.final_term if hint == state.final_height else log.term_at(hint)
    round_ = append.round if append.term == state.term else 0
    epoch, rejected_height = state.setup.epoch, append.prev_height
    rejection = AppendReject(epoch, state.term, rejected_height, hint, hint_term or View(0), round_)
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
    state.commit = Height(max(state.commit, min(state.leader_commit, state.verified_height)))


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
        and block.height > max(state.leader_commit, state.commit)
    )
    is_restored = state.log.link_at(block.height) == block.link
    validation = (block.link, is_fresh and not is_restored)
    if validation == state.validating:
        return
    if state.validating is not None and state.validating[0] != block.link:
        return
    state.validating = validation
    term_age = state.guard.count_views_between(state.final_term, state.term)
    state.effects.append(ValidateBlock(state.term, block, validation[1], term_age))


def _find_next_unexecuted(state: RaftState) -> Entry | None:
    """Return the next entry to execute, or None."""
    for height in range(state.final_height + 1, state.log.last_height + 1):
        entry = state.log.entry(height)
        if entry is not None and entry.block.link not in state.executed:
            incoming = state.incoming
            if incoming and incoming[0].block.height <= height:
                break  # about to be replaced
            return None if entry.block.link in state.declined else entry
    return state.incoming[0] if state.incoming else None


def on_validated(state: RaftState, validated: BlockValidated) -> None:
    """Append a block to the log if it passed validation, and decline it otherwise."""
    if (
        validated.view != state.term
        or state.validating is None
        or validated.link != state.validating[0]
    ):
        return
    state.validating = None
    entry = _find_next_unexecuted(state)
    if entry is None or entry.block.link != validated.link:
        return
    is_queued = bool(state.incoming) and entry is state.incoming[0]
    if validated.verdict is not ValidationResult.AGREE:
        in_log = state.log.link_at(entry.block.height) == validated.link
        _decline_entry(state, entry, validated, in_log)
    elif is_queued:
        _append_entry(state, entry)
    else:
        state.executed.add(validated.link)


def _append_entry(state: RaftState, entry: Entry) -> None:
    """Append the leader's next validated entry to our log, replacing any conflicting entries from
    older terms. Acknowledge it once it is durable.
    """
    block = entry.block
    permitted = state.guard.may_prepare(
        state.term, block.height, block.link, block.parent_link, state.final_link
    )
    if not permitted:
        state.trace("guard-refused", kind="append", height=block.height)
        state.incoming.clear()
        return
    del state.incoming[0]
    if block.height <= state.log.last_height:
        dropped = state.log.truncate_from(block.height)
        state.executed.difference_update(dropped_entry.block.link for dropped_entry in dropped)
        is_reappend = [dropped_entry.block.link for dropped_entry in dropped] == [block.link]
        state.trace(
            "take-again" if is_reappend else "truncate",
            term=state.term,
            height=block.height,
            entries=len(dropped),
        )
    state.log.append(entry)
    state.executed.add(block.link)
    state.verified_height = block.height
    state.must_persist = state.must_persist_guard = True
    state.effects.append(PersistBlock(block))
    _send_append_ack(state, block.height, 0)
    advance_commit(state)
    state.trace("append", term=state.term, height=block.height, link=block.link)


def _decline_entry(state: RaftState, entry: Entry, validated: BlockValidated, in_log: bool) -> None:
    """Decline a block that failed validation and notify the leader.

    `in_log` is True if the block was already in our log at startup. In that case, raise an alert
    instead of notifying the leader.
    """
    block = entry.block
    own_link = (
        (validated.own_link or _ZERO_LINK)
        if validated.verdict is ValidationResult.DISAGREE
        else None
    )
    state.declined[block.link] = (validated.verdict, own_link)
    state.trace("declined", height=block.height, link=block.link, verdict=validated.verdict.value)
    if in_log:
        # We acknowledged this block before the restart and now get a different result, so this
        # release must not become leader.
        state.abandoned_blocks.add(block.link)
        state.raise_alert_once(
            f"the block at height {block.height} in this node's log gives a different "
            "execution result than before the restart"
        )
        return
    state.incoming.clear()
    _send_declined(state, entry, own_link)


def _handle_resent_declined_entry(state: RaftState, entry: Entry) -> bool:
    """Handle a block that we declined earlier and that the leader has resent. Return True if it
    should be validated again.

    It is validated again once it is committed, because its timestamp is then no longer checked.
    """
    verdict, own_link = state.declined[entry.block.link]
    if entry.block.height <= state.leader_commit:
        if verdict is ValidationResult.DISAGREE:
            state.raise_alert_once(
                f"a majority committed the block at height {entry.block.height}, but this "
                "node's execution result differs",
                True,
            )
            return False
        del state.declined[entry.block.link]
        return True
    _send_declined(state, entry, own_link)
    return False


def _send_declined(state: RaftState, entry: Entry, own_link: Link | None) -> None:
    if state.leader is not None:
        epoch, block = state.setup.epoch, entry.block
        state.send(Declined(epoch, state.term, block.height, block.link, own_link), state.leader)
