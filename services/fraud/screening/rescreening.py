"""Background screening: the gateway's requests, new directory entries, and each bank's whole
directory after a start, after a list change and once a day.

It also fills the cache of results, so that payments rarely wait for a name to be matched.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.common.clock import unix_ms
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.store import screening_requests
from tallystick.services.books.store.screening_hits import ScreenedParty
from tallystick.services.books.store.screening_lists import (
    REPORT_INTERVAL_MS,
    Progress,
    list_versions,
    report_progress,
)
from tallystick.services.fraud.screening import bank_parties
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.services.fraud.screening.loaded_lists import LoadedLists
from tallystick.services.fraud.screening.screener import Screener

PAGE: Final = 50
"""Number of directory entries or requests that are screened in one step."""
REQUEST_POLL_S: Final = 0.1
DIRECTORY_POLL_S: Final = 1.0
RETRY_DELAY_S: Final = 5.0
RESCREEN_MS: Final = 24 * 3_600_000
LATE_ENTRY_MS: Final = 300_000
"""How much older than the newest entry a new entry may be. The daily pass finds older ones."""
REQUEST_MARGIN_MS: Final = 600_000
"""How long a request outlives its payment's deadline, to allow for clock differences."""

log = structlog.get_logger("fraud")


@dataclass(slots=True)
class _Pass:
    """The state of screening one bank's directory against one set of lists."""

    lists: LoadedLists
    recent: set[bytes]
    """The ids of the newest entries, by which later additions are recognized."""
    added: list[bytes] = field(default_factory=list)
    cursor: bytes | None = b""
    """The last id of the running pass, or None between passes."""
    screened: int = 0
    completed_ms: int | None = None
    reported_ms: int = 0


class BackgroundScreening:
    """Runs all screening that no node is waiting for."""

    def __init__(self, screener: Screener, clock_ms: Callable[[], int] = unix_ms) -> None:
        self._screener, self._clock_ms = screener, clock_ms
        self._books, self._vault = screener.books, screener.vault
        self._passes: dict[int, _Pass] = {}

    async def run(self) -> None:
        """Screen until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._repeat("reading lists", self._reload, DIRECTORY_POLL_S))
            tasks.create_task(self._repeat("screening messages", self.requests, REQUEST_POLL_S))
            tasks.create_task(self._repeat("rescreening", self.directories, DIRECTORY_POLL_S))

    async def requests(self) -> bool:
        """Screen some of the gateway's requests, and return whether more are waiting."""
        if not (lists := dict(self._screener.lists)):
            return False
        database, findings = self._books.database, []

        def read(connection: Connection) -> list[screening_requests.ScreeningRequest]:
            # An incoming payment is screened only here, so it must wait for the current lists.
            versions = list_versions(connection)
            current = [
                bank
                for bank, loaded in lists.items()
                if loaded.is_current([each for each in versions if each.bank == bank])
            ]
            return screening_requests.unscreened_requests(
                connection, self._vault, list(lists), current, PAGE
            )

        waiting = await database.read(read)
        for each in waiting:
            findings += [
                found._replace(account=each.account, incoming_position=each.position)
                for found in await _findings(each.bank, lists[each.bank], each.parties)
            ]

        def write(connection: Connection) -> None:
            record_findings(connection, self._vault, findings, self._clock_ms())
            screening_requests.mark_screened(connection, [each.key for each in waiting])

        if waiting:
            await (database.keep if findings else database.write)(write)
        return len(waiting) == PAGE

    async def directories(self) -> bool:
        """Screen one page of each bank's directory, and return whether more are waiting."""
        began_s, lists = time.monotonic(), dict(self._screener.lists)
        self._passes = {
            bank: it for bank, it in self._passes.items() if it.lists is lists.get(bank)
        }
        for bank, loaded in lists.items():
            await self._advance(bank, loaded)
        passes = self._passes.values()
        self._screener.status.rescreening = sum(each.completed_ms is None for each in passes)
        if has_more := any(each.added or each.cursor is not None for each in passes):
            await asyncio.sleep(time.monotonic() - began_s)  # leaves half of a core to the others
        return has_more

    async def _advance(self, bank: int, lists: LoadedLists) -> None:
        state, read = self._passes.get(bank), self._books.database.read
        known = set() if state is None else state.recent
        recent = await read(bank_parties.recent_entry_ids, bank, LATE_ENTRY_MS, known)
        if state is None:
            state = self._passes[bank] = _Pass(lists, recent or set())
        elif recent is not None:
            state.added += sorted(recent - known)
            state.recent = recent
        if ids := state.added[:PAGE]:
            parties = await self._books.ask(bank_parties.directory_entries, self._vault, bank, ids)
            await self._screen(bank, lists, parties)
            del state.added[:PAGE]
        if state.cursor is None and self._clock_ms() - (state.completed_ms or 0) >= RESCREEN_MS:
            state.cursor, state.screened = b"", 0
        if state.cursor is not None:
            parties, cursor = await self._books.ask(
                bank_parties.directory_page, self._vault, bank, state.cursor, PAGE
            )
            await self._screen(bank, lists, parties)
            state.cursor, state.screened = cursor, state.screened + len(parties)
            if cursor is None:
                state.completed_ms, state.reported_ms = self._clock_ms(), 0
                log.info("directory screened", bank=bank, entries=state.screened)
        await self._report(bank, state)

    async def _screen(self, bank: int, lists: LoadedLists, parties: list[ScreenedParty]) -> None:
        if findings := await _findings(bank, lists, parties):
            await self._books.database.keep(
                record_findings, self._vault, findings, self._clock_ms()
            )

    async def _report(self, bank: int, state: _Pass) -> None:
        if abs((now_ms := self._clock_ms()) - state.reported_ms) < REPORT_INTERVAL_MS:
            return

        def write(connection: Connection) -> None:
            progress = Progress(
                bank, now_ms, state.lists.digest, state.screened, state.completed_ms
            )
            report_progress(connection, progress)
            screening_requests.delete_expired(connection, now_ms - REQUEST_MARGIN_MS)

        await self._books.database.write(write)
        state.reported_ms = now_ms

    async def _reload(self) -> bool:
        await self._screener.reload()
        await self._screener.record()
        return False

    async def _repeat(
        self, activity: str, step: Callable[[], Awaitable[bool]], idle_s: float
    ) -> None:
        while True:
            try:
                delay_s = 0 if await step() else idle_s
                self._screener.set_error(activity, "")
            except (OperationalError, Refused) as error:
                delay_s = RETRY_DELAY_S
                self._screener.set_error(activity, str(error))
            await asyncio.sleep(delay_s)


async def _findings(
    bank: int, lists: LoadedLists, parties: Iterable[ScreenedParty]
) -> list[Finding]:
    found = []
    for party in parties:
        await lists.prepare(party)
        if matches := lists.matches(party):
            account = party.account if party.role == bank_parties.CUSTOMER else None
            found.append(Finding(bank, party, matches, account))
    return found
