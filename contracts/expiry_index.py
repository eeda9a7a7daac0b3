"""An index of state records by deadline, which each block sweeps within a fixed budget.

Deadlines are grouped into slots of `window_ms`. Adding and removing an entry each touch three small
records, and the index takes space only for entries that are still listed. It is independent of the
replay protection windows, so a backlog of expiries never delays a non-inclusion proof, and a
window's entries do not show which payments were held.

A record past its deadline counts as expired even if the sweep has not reached it.
"""

from collections.abc import Callable
from typing import Final

from tallystick.contracts.state import WorkingSet, decode_record
from tallystick.network.proofs.expiry_windows import window_start
from tallystick.network.proofs.hold_records import DuePosition
from tallystick.network.proofs.pending_records import (
    DUE_MARK,
    DUE_MARK_KEY,
    DUE_SLOT,
    DueMark,
    DueSlot,
    due_entry_key,
    due_slot_key,
)
from tallystick.network.wire.errors import present

PROBES_MAX: Final = 1_024
"""The maximum slots and positions that one sweep reads, at about 4 µs each."""


def schedule(working: WorkingSet, deadline_ms: int, key: bytes) -> DuePosition:
    """List the record at `key` under a deadline that has not passed, and return its position."""
    slot_ms = window_start(deadline_ms, working.window_ms)
    slot = _slot(working, slot_ms) or DueSlot(1, 0, 0)
    position = slot_ms, slot.next_number
    working.written[due_entry_key(position)] = key
    grown = DueSlot(1, slot.next_number + 1, slot.entries + 1)
    working.written[due_slot_key(slot_ms)] = DUE_SLOT.encode(grown)
    mark = _mark(working) or DueMark(1, window_start(working.time_ms, working.window_ms), 0, 0)
    _put_mark(working, mark.slot_ms, mark.number, mark.entries + 1)
    return position


def unschedule(working: WorkingSet, position: DuePosition) -> None:
    """Remove an entry from the index."""
    slot = present(_slot(working, position[0]), "an entry of the expiry index has no slot")
    working.delete(due_entry_key(position))
    if slot.entries == 1:
        working.delete(due_slot_key(position[0]))
    else:
        shrunk = DueSlot(1, slot.next_number, slot.entries - 1)
        working.written[due_slot_key(position[0])] = DUE_SLOT.encode(shrunk)
    mark = present(_mark(working), "the expiry index has an entry but no cursor")
    _put_mark(working, mark.slot_ms, mark.number, mark.entries - 1)


def sweep(working: WorkingSet, expire: Callable[[bytes], bool]) -> None:
    """Pass the keys of overdue records to `expire`, oldest slot first.

    `expire` must remove the entry and return True, or return False if the block has no budget left.
    """
    mark = _mark(working)
    if mark is None:
        return
    slot_ms, number = mark.slot_ms, mark.number
    current_ms = window_start(working.time_ms, working.window_ms)
    for _ in range(PROBES_MAX):
        if slot_ms >= current_ms:
            break
        if working.record(due_slot_key(slot_ms)) is None:
            slot_ms, number = slot_ms + working.window_ms, 0
            continue
        key = working.record(due_entry_key((slot_ms, number)))
        if key is not None and not expire(key):
            break
        number += 1
    after = _mark(working)
    if after is not None and (slot_ms, number) != (mark.slot_ms, mark.number):
        _put_mark(working, slot_ms, number, after.entries)


def _slot(working: WorkingSet, slot_ms: int) -> DueSlot | None:
    return decode_record(DUE_SLOT, working.record(due_slot_key(slot_ms)))


def _mark(working: WorkingSet) -> DueMark | None:
    return decode_record(DUE_MARK, working.record(DUE_MARK_KEY))


def _put_mark(working: WorkingSet, slot_ms: int, number: int, entries: int) -> None:
    if entries:
        working.written[DUE_MARK_KEY] = DUE_MARK.encode(DueMark(1, slot_ms, number, entries))
    else:
        working.delete(DUE_MARK_KEY)
