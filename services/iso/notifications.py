"""Tells a payment hub of each entry in its bank's accounts as it happens: one camt.054 each, in ledger order, exactly once.

Names and contents follow from the place on the ledger, so whoever makes a notification again makes the same one. Not here: where they go and
how far that has come (`outbox`).
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final, Protocol

import structlog

from tallystick.network.iso20022.camt_writer import SINGLE, Money, Report, report_file
from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.books.cursor import INDEX_MAX, Place
from tallystick.services.books.queries.filters import LIMIT_MAX, Wanted
from tallystick.services.books.queries.payments import entries
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.reader import pause, retry
from tallystick.services.books.view_models import Line
from tallystick.services.iso.account_reports import Reporter, ReportFile, has_place
from tallystick.services.iso.report_entries import entries_of

LOOK_S: Final = 0.2
"""Between two looks into the books when there was nothing new."""
TOGETHER_MAX: Final = 1_000
"""Entries of one step, which the disk takes together."""
AGAIN_S: Final = 1.0
"""Before the next attempt at whatever does not answer."""

log = structlog.get_logger("iso")


class Outbox(Protocol):
    """Where notifications go. `OperationalError` for what passes: the same is tried again."""

    async def position(self) -> Place | None:
        """Up to which place everything has been put; None: nothing ever was."""
        ...

    async def put(self, files: Sequence[ReportFile], until: Place) -> None:
        """Let these appear, each exactly once, and remember the place: either both happens or nothing, whenever the process dies."""
        ...


@dataclass(slots=True)
class Notifier:
    """Follows the books of one bank."""

    reporter: Reporter
    outbox: Outbox
    accounts: frozenset[bytes] | None = None
    """Whose entries are told; None: all accounts of the bank."""
    begin: Place | None = None
    """Behind which place a new outbox begins; None: with whatever happens from now on."""
    ending: asyncio.Event = field(default_factory=asyncio.Event)
    """Set it to end after the page that is on its way."""
    _waits: str = ""

    async def run(self, once: bool = False) -> None:
        """Tell what happens until `ending`; with `once`, until there is nothing new."""
        while not self.ending.is_set():
            progressed = await retry(self.step, self._blocked, AGAIN_S, self.ending)
            self._waits = ""
            if not progressed:
                if once:
                    return
                await pause(LOOK_S, self.ending)

    def _blocked(self, why: str) -> None:
        """Log why notifications are blocked, once per reason."""
        if why != self._waits:
            log.warning("notifications wait", why=why)
        self._waits = why

    async def start(self) -> Place:
        """Let a new outbox begin, and return up to which place everything has been told. `Refused(NOT_READY)` while there are no books."""
        place = await self.outbox.position()
        if place is None:
            newest: Place = await self.reporter.books.ask(_newest)
            place = self.begin or newest
            await self.outbox.put((), place)
        return place

    async def step(self) -> bool:
        """Put the next entries. False if there was no new block."""
        place = await self.start()
        files, until = await self.reporter.books.ask(self._after, place)
        if until <= place:
            return False
        await self.outbox.put(files, until)
        return True

    def _after(self, look: Look, place: Place) -> tuple[list[ReportFile], Place]:
        """The notifications of the next entries, and up to where there are no others."""
        newest = _newest(look)
        if newest <= place:
            return [], place
        reporter = self.reporter
        lines: list[Line] = []
        wanted: Wanted | None = Wanted(after=place, newest_first=False, limit=LIMIT_MAX)
        while wanted is not None and len(lines) < TOGETHER_MAX:
            page = entries(look, reporter.viewer, wanted)
            lines += page.lines
            wanted = wanted.next(page)
        if self.accounts is not None:
            lines = [line for line in lines if line.account in self.accounts]
        network = genesis_hash(look.genesis)
        found = []
        for booked in entries_of(look, reporter.known, lines, reporter.zone):
            line, entry = booked.line, booked.entry
            if not has_place(line.asset):
                continue
            owner = sha256(network + line.account).hexdigest()[:6]
            message_id = f"054-{line.place}-{owner}"
            report = Report(
                SINGLE,
                message_id,
                message_id,
                entry.booked,
                booked.own.in_currency(line.asset.code),
                Money(line.asset.code, line.asset.exponent),
                (entry,),
            )
            found.append(ReportFile(message_id, report_file(reporter.by.agent, report)))
        return found, (None if wanted is None else wanted.after) or newest


def _newest(look: Look) -> Place:
    return Place(look.as_of.height, INDEX_MAX)
