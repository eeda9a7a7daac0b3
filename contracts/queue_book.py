"""One block's view of the queues and calendars.

A queue is decoded at most once per block and written once, by `queues.schedule`. After that, an
operation on one payment takes constant time.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from functools import cached_property, lru_cache
from itertools import chain
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    NO_CALENDAR,
    CalendarRecord,
    Phase,
    calendar_key,
)
from tallystick.network.proofs.queue_records import (
    NEVER_MS,
    QUEUE_RECORD,
    QUEUED_ASSETS,
    QUEUED_ASSETS_KEY,
    NettingRecord,
    NettingRecord2,
    QueuedDebtor,
    QueuedDebtor2,
    QueueEntry,
    netting_codec,
    netting_key,
    queue_key,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import Priority

_FRONT_FIRST: Final = (Priority.URGENT, Priority.HIGH, Priority.NORMAL)


class BankQueue:
    """One bank's queue in one asset, which a block is changing."""

    def __init__(self, entries: Sequence[QueueEntry], time_ms: int) -> None:
        self._time_ms = time_ms
        self.growth = 0
        """The payments that this block has added, less those that it has removed."""
        self._lanes: list[OrderedDict[bytes, QueueEntry]] = [OrderedDict() for _ in Priority]
        self._counts_by_debtor: Counter[bytes] = Counter([entry.debtor for entry in entries])
        due_keys = [
            (entry.debtor, entry.priority)
            for entry in entries
            if entry.priority and self._is_due(entry)
        ]
        self._due_counts: Counter[tuple[bytes, int]] = Counter(due_keys)
        """The number of urgent and of high payments that can settle now, by debtor."""
        for entry in entries:
            self._lanes[entry.priority][entry.debtor + entry.id] = entry

    def list_entries(self) -> tuple[QueueEntry, ...]:
        """Return the payments, front first."""
        return tuple(
            chain.from_iterable(self._lanes[priority].values() for priority in _FRONT_FIRST)
        )

    def has_capacity(self, debtor: bytes) -> bool:
        """Return whether the account can queue one more payment."""
        accounts = {debtor, *(+self._counts_by_debtor)}
        is_full = self._counts_by_debtor.total() >= bounds.QUEUE_PAYMENTS_MAX
        return not is_full and len(accounts) <= bounds.QUEUE_ACCOUNTS_MAX

    def has_blocking_payment(self, debtor: bytes, priority: int) -> bool:
        """Return whether a new payment must wait behind an urgent or high one of its debtor."""
        ahead = range(max(priority, Priority.HIGH), len(Priority))
        return any(self._due_counts[debtor, level] for level in ahead)

    def add(self, entry: QueueEntry, at_front: bool = False) -> None:
        """Put a payment behind, or ahead of, the others of its priority."""
        lane, key = self._lanes[entry.priority], entry.debtor + entry.id
        lane[key] = entry
        if at_front:
            lane.move_to_end(key, last=False)
        self._update_counts(entry, 1)

    def get(self, debtor: bytes, payment_id: bytes) -> QueueEntry:
        """Return a payment that is known to be queued."""
        key = debtor + payment_id
        entry = next((lane[key] for lane in self._lanes if key in lane), None)
        return require_present(entry, "a queued payment is missing from its bank's queue")

    def update(self, entry: QueueEntry) -> None:
        """Replace a payment's entry in place. Its priority and due status must be the same."""
        self._lanes[entry.priority][entry.debtor + entry.id] = entry

    def reschedule(self, entry: QueueEntry, from_ms: int) -> None:
        """Change the time from which a payment is due, and keep its position."""
        rescheduled = replace(entry, from_ms=from_ms)
        self._update_counts(entry, -1)
        self.update(rescheduled)
        self._update_counts(rescheduled, 1)

    def remove(self, debtor: bytes, payment_id: bytes) -> None:
        """Take out a payment that is known to be queued."""
        entry = self.get(debtor, payment_id)
        del self._lanes[entry.priority][debtor + payment_id]
        self._update_counts(entry, -1)

    def _update_counts(self, entry: QueueEntry, change: int) -> None:
        self._counts_by_debtor[entry.debtor] += change
        self.growth += change
        if entry.priority and self._is_due(entry):
            self._due_counts[entry.debtor, entry.priority] += change

    def _is_due(self, entry: QueueEntry) -> bool:
        return entry.from_ms <= self._time_ms <= entry.settle_by_ms


class QueueBook:
    """The queues and calendars during one block."""

    def __init__(self, parent_record: Callable[[bytes], bytes | None], time_ms: int) -> None:
        self._read_parent_record = parent_record
        self._time_ms = time_ms
        self._parent_entries: dict[tuple[int, str], tuple[QueueEntry, ...]] = {}
        self._open_queues: dict[tuple[int, str], BankQueue] = {}
        self.changed_banks: dict[str, set[int]] = {}
        """The banks whose queue has changed, by asset code."""
        self._schedules: dict[str, bytes | None] = {}
        self._added_counts: Counter[bytes] = Counter()
        self.calendars: dict[str, CalendarRecord] = {}
        """The calendars that this block has changed, by asset code."""
        self.stopped_accounts_cache: dict[tuple[int, str], frozenset[bytes]] = {}
        """By bank and asset, the accounts that `queues.interbank` may stop. This is a cache: clear
        it when a calendar or a bank's role changes.
        """

    def get_entries(self, bank: int, asset: str) -> tuple[QueueEntry, ...]:
        """Return a queue's payments, front first."""
        key = bank, asset
        if key in self._open_queues:
            return self._open_queues[key].list_entries()
        if key not in self._parent_entries:
            value = self._read_parent_record(queue_key(bank, asset))
            self._parent_entries[key] = (
                () if value is None else QUEUE_RECORD.decode_trusted(value).entries
            )
        return self._parent_entries[key]

    def get_queue(self, bank: int, asset: str) -> BankQueue:
        """Return a queue that the caller does not change."""
        if (bank, asset) not in self._open_queues:
            self._open_queues[bank, asset] = BankQueue(self.get_entries(bank, asset), self._time_ms)
        return self._open_queues[bank, asset]

    def get_queue_for_update(self, bank: int, asset: str) -> BankQueue:
        self.changed_banks.setdefault(asset, set()).add(bank)
        self.stopped_accounts_cache.pop((bank, asset), None)
        return self.get_queue(bank, asset)

    def is_blocked_by_queue(self, bank: int, asset: str, debtor: bytes, priority: int) -> bool:
        """Return `BankQueue.has_blocking_payment`, without opening a queue that has only normal
        payments.
        """
        may_block = self.may_block(bank, asset, debtor)
        return may_block and self.get_queue(bank, asset).has_blocking_payment(debtor, priority)

    def may_block(self, bank: int, asset: str, debtor: bytes) -> bool:
        """Return False if the account has no urgent or high payment, without reading its queue."""
        if (bank, asset) in self._open_queues:
            return self._open_queues[bank, asset].has_blocking_payment(debtor, Priority.NORMAL)
        value = self._read_schedule(asset)
        return value is not None and debtor in _decode_ordered_debtors(value)

    def has_capacity(self, bank: int, asset: str, debtor: bytes) -> bool:
        """Return whether an account of the bank can queue one more payment."""
        edited_assets = [code for code, banks in self.changed_banks.items() if bank in banks]
        total = self._queued_counts_before_block[bank] + sum(
            [self._open_queues[bank, code].growth for code in edited_assets]
        )
        return total < bounds.BANK_QUEUED_MAX and self.get_queue(bank, asset).has_capacity(debtor)

    def enqueue(self, bank: int, asset: str, entry: QueueEntry) -> None:
        """Add a new payment to a queue that has room for it."""
        self.get_queue_for_update(bank, asset).add(entry)
        self._added_counts[entry.debtor] += 1

    def count_queued(self, debtor: bytes) -> int:
        """Return the number of an account's queued payments, including those that this block has
        ended, which `Account.ended` does not count yet either.
        """
        return self._queued_counts_before_block[debtor] + self._added_counts[debtor]

    @cached_property
    def _queued_counts_before_block(self) -> Counter[int | bytes]:
        """The number of queued payments in all assets before the block, by bank and by account."""
        assets_record = self._read_parent_record(QUEUED_ASSETS_KEY)
        counts: Counter[int | bytes] = Counter()
        if assets_record is None:
            return counts
        for asset in QUEUED_ASSETS.decode_trusted(assets_record).assets:
            schedule = require_present(
                self._read_parent_record(netting_key(asset)), "a queued asset has no schedule"
            )
            for row in decode_netting_record(schedule).debtors:
                counts[row.bank] += row.payments
                counts[row.account] += row.payments
        return counts

    def get_calendar(self, asset: str) -> CalendarRecord:
        """Return an asset's calendar, or `NO_CALENDAR`."""
        return self.calendars.get(asset) or self.get_parent_calendar(asset)

    def get_parent_calendar(self, asset: str) -> CalendarRecord:
        """Return an asset's calendar as it was before the block."""
        return _decode_calendar(self._read_parent_record(calendar_key(asset)))

    def is_closing(self, asset: str) -> bool:
        """Return whether payments that were due before the latest close are still queued."""
        close_ms = self.get_calendar(asset).last_close_ms(self._time_ms)
        value = self._read_schedule(asset) if close_ms else None
        return value is not None and _decode_oldest_ms(value) < close_ms

    def get_phase(self, asset: str) -> Phase:
        """Return the phase of the business day. No day opens until the previous one has ended."""
        if self.is_closing(asset):
            return Phase.CLOSED
        return self.get_calendar(asset).phase_at(self._time_ms)

    def _read_schedule(self, asset: str) -> bytes | None:
        if asset not in self._schedules:
            self._schedules[asset] = self._read_parent_record(netting_key(asset))
        return self._schedules[asset]

    def summarize_debtors(self, bank: int, asset: str) -> list[QueuedDebtor]:
        """Summarize a queue by account."""
        entries = self.get_entries(bank, asset)
        now_ms = self._time_ms
        rows = []
        for debtor in sorted({entry.debtor for entry in entries}):
            debtor_entries = [entry for entry in entries if entry.debtor == debtor]
            starts = [entry.from_ms for entry in debtor_entries]
            overdue_ms = min(NEVER_MS, min([entry.settle_by_ms for entry in debtor_entries]) + 1)
            wake_ms = min([overdue_ms, *(start_ms for start_ms in starts if start_ms > now_ms)])
            rows.append(QueuedDebtor(bank, debtor, len(debtor_entries), min(starts), wake_ms))
        return rows


@lru_cache(maxsize=2 * bounds.ASSETS_MAX)
def decode_netting_record(value: bytes) -> NettingRecord | NettingRecord2:
    """Decode an asset's netting schedule, which most blocks leave unchanged."""
    return netting_codec(value).decode_trusted(value)


@lru_cache(maxsize=2 * bounds.ASSETS_MAX)
def _decode_oldest_ms(schedule: bytes) -> int:
    return min([row.oldest_ms for row in decode_netting_record(schedule).debtors])


@lru_cache(maxsize=2 * bounds.ASSETS_MAX)
def _decode_ordered_debtors(schedule: bytes) -> frozenset[bytes]:
    rows = decode_netting_record(schedule).debtors
    return frozenset(
        row.account for row in rows if not isinstance(row, QueuedDebtor2) or row.has_ordered
    )


@lru_cache(maxsize=2 * bounds.ASSETS_MAX)
def _decode_calendar(value: bytes | None) -> CalendarRecord:
    return NO_CALENDAR if value is None else CALENDAR_RECORD.decode_trusted(value)


class PassReport(Struct, frozen=True, gc=False):
    """What one netting pass did. It is for metrics, and not part of the state."""

    asset: str
    steps: int
    settled: int
    unsettled: int
    """The number of queued payments that the pass rejected or expired."""
