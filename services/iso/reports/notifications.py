"""Sends the payment hub one camt.054 per booked entry, or per account and block, in ledger order.

Names and groups depend only on the ledger and the settings, so a regenerated notification has the
same id. `outbox` tracks progress.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import date
from hashlib import sha256
from typing import Final, Protocol

import structlog

from tallystick.network.iso20022.camt_writer import NOTIFICATION, Money, Report, build_report_file
from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.database.cursor import INDEX_MAX, LedgerPosition, decode_position
from tallystick.services.database.queries.gaps import stop_before_gap
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Line
from tallystick.services.iso.delivery.outbox import Contents
from tallystick.services.iso.reports.account_reports import (
    Reporter,
    ReportFile,
    is_reportable_asset,
)
from tallystick.services.iso.reports.report_entries import BookedEntry, build_booked_entries
from tallystick.services.iso.reports.settled_lines import SettledLines
from tallystick.services.iso.store.outbox_store import OutboxEntry
from tallystick.services.runtime.retries import retry_until_success, sleep_unless_stopped
from tallystick.services.sql.changes import FALLBACK_S, Topic

POLL_INTERVAL_S: Final = 0.2
"""Shortest interval between two batches, and that of the polls while a credit awaits details."""
BATCH_PAUSE_S: Final = 1.0
"""Longest pause after a batch that reached the latest block, so that the next blocks share their
queries and disk syncs.
"""
PAUSE_PER_FILE_S: Final = 0.05
"""The pause grows with the batch, because it saves little while there are few payments."""
ENTRIES_PER_BATCH: Final = 1_000
"""Number of entries per batch. A batch is synced to disk together."""
GROUP_SPAN: Final = 500
"""A block's positions are grouped in spans of this many. Changing it changes notifications' ids."""
DETAILS_WAIT_S: Final = 10.0
"""How long a credit waits for its message to be screened, before it is notified without details."""
RETRY_S: Final = 1.0
"""Delay before retrying after an error."""

log = structlog.get_logger("iso")


class Outbox(Protocol):
    """A destination for notifications. It raises `OperationalError` for errors that can be
    retried.
    """

    async def position(self) -> LedgerPosition | None:
        """Return the ledger position up to which all notifications have been published, or None if
        the outbox has never been used.
        """
        ...

    async def publish(self, files: Sequence[ReportFile], until: LedgerPosition) -> None:
        """Publish the files and advance the position, atomically."""
        ...


@dataclass(slots=True)
class Notifier:
    """Follows the books database and writes a camt.054 for each entry in one bank's accounts."""

    reporter: Reporter
    outbox: Outbox
    accounts: frozenset[bytes] | None = None
    """The accounts whose entries are reported, or None for all of the bank's accounts."""
    begin: LedgerPosition | None = None
    """The position after which a new outbox starts, or None to start at the latest block."""
    ending: asyncio.Event = field(default_factory=asyncio.Event)
    """Set this event to stop after the current batch."""
    grouped_days: tuple[date | None, date | None] = None, None
    """The first and last day on which entries are grouped."""
    is_fetched: bool = False
    """Whether only ids are published, because `load_contents` builds each file on delivery."""
    _blocked_reason: str = ""
    _is_caught_up: bool = False
    _file_count: int = 0
    _awaited: tuple[LedgerPosition, float] | None = None
    """The credit whose details the notifications are waiting for, and since when."""
    _lines: SettledLines = field(default_factory=SettledLines)
    _reported_ids: set[str] = field(default_factory=set)
    """The outbox entries that have been logged because they cannot be rebuilt."""

    async def run(self, once: bool = False) -> None:
        """Write notifications until `ending` is set or, with `once`, until there are no new
        entries.
        """
        changes = self.reporter.books.database.watch(Topic.LEDGER)
        stopper = asyncio.create_task(self.ending.wait())
        stopper.add_done_callback(lambda _: changes.wake())
        try:
            while not self.ending.is_set():
                progressed = await retry_until_success(
                    self.step, self._log_blocked, RETRY_S, self.ending
                )
                self._blocked_reason = ""
                if once and not progressed:
                    return
                if not once and (self._is_caught_up or not progressed):
                    pause_s = POLL_INTERVAL_S + PAUSE_PER_FILE_S * self._file_count
                    await sleep_unless_stopped(min(BATCH_PAUSE_S, pause_s), self.ending)
                    await changes.wait(0 if self._awaited else FALLBACK_S)
        finally:
            stopper.cancel()

    def _log_blocked(self, reason: str) -> None:
        """Log why notifications are blocked, once per reason."""
        if reason != self._blocked_reason:
            log.warning("notifications are blocked; will retry", why=reason)
        self._blocked_reason = reason

    async def start(self) -> LedgerPosition:
        """Initialize the outbox if it is new, and return the position that it has reached.

        Raises:
            Refused: NOT_READY if the books database has not been initialized yet.
        """
        position = await self.outbox.position()
        if position is None:
            latest: LedgerPosition = await self.reporter.books.run_query(_latest_position)
            position = self.begin or latest
            await self.outbox.publish((), position)
        return position

    async def step(self) -> bool:
        """Publish the next batch of notifications, or return False if there is no new block."""
        position = await self.start()
        files, until = await self.reporter.books.run_query(self._build_next_batch, position)
        self._file_count = len(files)
        if until <= position:
            return False
        await self.outbox.publish(files, until)
        return True

    def _build_next_batch(
        self, snapshot: ReadSnapshot, position: LedgerPosition
    ) -> tuple[list[ReportFile], LedgerPosition]:
        """Build the next batch of camt.054 notifications after a ledger position, and return it
        with the position to continue from.
        """
        snapshot, position = stop_before_gap(snapshot, self.reporter.viewer, position)
        latest_position = _latest_position(snapshot)
        if latest_position <= position:
            return [], position
        reporter = self.reporter
        lines: list[Line] = []
        until, end, latest = position, position.position, latest_position.position
        while end < latest and (len(lines) < ENTRIES_PER_BATCH or until <= position):
            page, end = self._lines.read_page(snapshot, reporter.viewer, end + 1, latest)
            lines += page
            until = self._round_down(decode_position(end)) if end < latest else latest_position
        self._is_caught_up = end == latest
        lines = [line for line in lines if line.place <= until]
        if self.accounts is not None:
            lines = [line for line in lines if line.account in self.accounts]
        entries = build_booked_entries(
            snapshot, reporter.known, lines, reporter.zone, has_details=not self.is_fetched
        )
        if (awaited := self._find_awaited_credit(entries)) is not None:
            until = self._round_down(decode_position(awaited.position - 1))
            entries = [booked for booked in entries if booked.line.place <= until]
        groups = _group_entries(entries, lambda booked: self._is_grouped(booked, position))
        return [
            ReportFile(name, b"" if self.is_fetched else self._build_file(name, group))
            for name, group in _name_groups(snapshot, groups).items()
        ], until

    def _round_down(self, until: LedgerPosition) -> LedgerPosition:
        """Return the last position up to `until` at which a batch would split no group."""
        start = _find_span_start(decode_position(until.position + 1))
        return decode_position(start - 1) if self.grouped_days[0] else until

    def _is_grouped(self, booked: BookedEntry, position: LedgerPosition) -> bool:
        """Return whether to group an entry. A span that was begun without groups ends without."""
        first, last = self.grouped_days
        is_whole = _find_span_start(booked.line.place) > position.position
        return is_whole and (first or date.max) <= booked.entry.booked.date() <= (last or date.max)

    async def load_contents(self, entries: Sequence[OutboxEntry]) -> Contents:
        """Build the notifications of outbox entries, with the details that may be shown now.

        One that the books lack stays in the outbox, unless an operator has accepted that gap.
        """
        return await self.reporter.books.run_query(self._rebuild_notifications, entries)

    def _rebuild_notifications(
        self, snapshot: ReadSnapshot, entries: Sequence[OutboxEntry]
    ) -> Contents:
        reporter, latest = self.reporter, _latest_position(snapshot).position
        # After a restore, the books service may have to index the blocks again.
        indexed = [entry for entry in entries if int.from_bytes(entry.source) <= latest]
        positions = set[int]()
        for entry in indexed:
            first = int.from_bytes(entry.source)
            span_end = _find_span_start(decode_position(first)) + GROUP_SPAN
            positions.update(range(first, span_end) if entry.bookings > 1 else [first])
        remaining = sorted(position for position in positions if position <= latest)
        lines: list[Line] = []
        while remaining:
            page, end = self._lines.read_page(
                snapshot, reporter.viewer, remaining[0], remaining[-1]
            )
            lines += [line for line in page if line.place.position in positions]
            remaining = [position for position in remaining if position > end]
        # A span also has other accounts' entries, whose messages must not all be decrypted.
        tags = {entry.name.partition("-n")[0].rpartition("-")[2] for entry in indexed}
        network_hash = genesis_hash(snapshot.genesis)
        lines = [line for line in lines if _derive_account_tag(network_hash, line) in tags]
        booked = build_booked_entries(snapshot, reporter.known, lines, reporter.zone)
        # The id says whether an entry is grouped, whatever this instance's settings are.
        singles = _name_groups(snapshot, ([item] for item in booked))
        named_groups = _name_groups(snapshot, _group_entries(booked, lambda _: True))
        groups = {name.partition("-n")[0]: group for name, group in named_groups.items()}
        contents: dict[OutboxEntry, bytes | None] = {}
        for entry in indexed:
            group = (groups if entry.bookings > 1 else singles).get(
                entry.name.partition("-n")[0], []
            )
            height = decode_position(int.from_bytes(entry.source)).height
            if group:
                contents[entry] = self._build_file(entry.name, group)
            elif any(gap.is_accepted and gap.first <= height <= gap.last for gap in snapshot.gaps):
                log.error("a notification is dropped, as it is in an accepted gap", id=entry.id)
                contents[entry] = None
                continue
            if len(group) != entry.bookings and entry.id not in self._reported_ids:
                event = "the books lack or add entries of a notification; check the statement"
                log.error(event, id=entry.id, entries=len(group))
                self._reported_ids.add(entry.id)
        return contents

    def _build_file(self, message_id: str, group: Sequence[BookedEntry]) -> bytes:
        first, asset = group[0], group[0].line.asset
        report = Report(
            NOTIFICATION,
            message_id,
            message_id,
            first.entry.booked,
            first.own.account_with_currency(asset.code),
            Money(asset.code, asset.exponent),
            [booked.entry for booked in group],
        )
        return build_report_file(self.reporter.by.agent, report)

    def _find_awaited_credit(self, entries: Sequence[BookedEntry]) -> LedgerPosition | None:
        """Return the first credit whose message is being screened, unless that takes too long."""
        place = next((booked.line.place for booked in entries if booked.awaits_details), None)
        if place is None:
            self._awaited = None
            return None
        if self._awaited is None or self._awaited[0] != place:
            self._awaited = place, time.monotonic()
        return place if time.monotonic() - self._awaited[1] < DETAILS_WAIT_S else None


def _find_span_start(place: LedgerPosition) -> int:
    return place.position - place.index % GROUP_SPAN


def _group_entries(
    entries: Iterable[BookedEntry], is_grouped: Callable[[BookedEntry], bool]
) -> Iterable[list[BookedEntry]]:
    """Return the entries of each notification, in the order of their first entries."""
    groups: dict[object, list[BookedEntry]] = {}
    for number, booked in enumerate(entries):
        key = booked.line.account, booked.line.asset.code, _find_span_start(booked.line.place)
        groups.setdefault(key if is_grouped(booked) else number, []).append(booked)
    return groups.values()


def _name_groups(
    snapshot: ReadSnapshot, groups: Iterable[list[BookedEntry]]
) -> dict[str, list[BookedEntry]]:
    """Return the reportable groups by message id. The id of several entries ends in their count."""
    network_hash, named = genesis_hash(snapshot.genesis), dict[str, list[BookedEntry]]()
    for group in groups:
        if is_reportable_asset(group[0].line.asset):
            account_tag = _derive_account_tag(network_hash, group[0].line)
            count = f"-n{len(group)}" if len(group) > 1 else ""
            named[f"054-{group[0].entry.reference}-{account_tag}{count}"] = group
    return named


def _derive_account_tag(network_hash: bytes, line: Line) -> str:
    return sha256(network_hash + line.account).hexdigest()[:6]


def _latest_position(snapshot: ReadSnapshot) -> LedgerPosition:
    return LedgerPosition(snapshot.as_of.height, INDEX_MAX)
