"""Follows the ledger: asks for blocks, checks them, and writes them, while the next ones are on their way.

Records, rows and height are one transaction, so whoever kills this process at any moment loses nothing and doubles nothing. Blocks that come
while one transaction runs go into the next one together: the further behind the books are, the cheaper a block gets.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog
from sqlalchemy import Connection
from sqlalchemy.exc import SQLAlchemyError

from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError, Refused, present
from tallystick.network.wire.genesis import Genesis
from tallystick.services.books.block_store.block_ranges import (
    blocks_from,
    keep_other_run,
    keep_runs,
    steps_to,
)
from tallystick.services.books.certified_block import CheckedRun
from tallystick.services.books.config import BooksConfig
from tallystick.services.books.database import Database, write_once_up
from tallystick.services.books.projection.block_writer import AnotherWriter, BlockWriter
from tallystick.services.books.projection.table_generations import begin_books, standing
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.rebuild import renew
from tallystick.services.books.sync.alerts import AlarmKind, alarms_about, end_alarm, raise_alarm
from tallystick.services.books.sync.block_verifier import AnotherHistory, Checker
from tallystick.services.books.sync.node_client import Lines, open_network
from tallystick.services.books.sync.node_monitor import HttpStatuses, NodeWatching
from tallystick.services.books.sync.node_selection import Given, HistoryGone, Source
from tallystick.services.books.sync.progress import note_progress
from tallystick.services.books.sync.proof_collector import ProofKeeping
from tallystick.services.books.sync.reconciliation import Comparing

WAIT_MS: Final = 5_000
"""How long a node may wait for its next block before another is asked: an idle network makes one a second."""
BEHIND_MS: Final = 5_000
"""Age of a node's newest block from which on another may have a newer one."""
RUNS_AHEAD: Final = 8
"""Checked runs that wait to be written, about a megabyte and 2,500 payments each."""
PAYMENTS_AT_ONCE: Final = 16_384
"""A transaction closes with the run that brings it to this, after about half a second: readers of SQLite's log wait no longer."""
GATHER: Final = 4
"""After a transaction, more blocks are awaited for so many times as long as it took, up to `GATHER_S_MAX`. Ids come in no order, so every
transaction writes most pages of their indexes anew: a thousand payments cost as much in one of their own as 2,500 in a large one."""
GATHER_S_MAX: Final = 0.25
AGAIN_S: Final = 1.0
"""Before a next attempt, once something has failed; it doubles up to `AGAIN_S_MAX`."""
AGAIN_S_MAX: Final = 30.0
TELL_MS: Final = 10_000
"""Between two lines about something that takes minutes."""

_NEXT: Final = "the next block"
"""What an alarm about lost history is about."""

log = structlog.get_logger("tallystick.books")


class TwoBlocks(OperationalError):
    """The members have certified two blocks at one height."""


@dataclass(frozen=True, slots=True)
class Checked:
    """A run that may be written, and who gave it."""

    run: CheckedRun
    by: str
    node_height: int


async def follow(config: BooksConfig, database: Database, stop: asyncio.Event) -> None:
    """Follow the ledger until `stop` is set. `OperationalError` if these books cannot be this network's, or a file cannot be used."""
    network = open_network(config)
    lines, statuses = Lines(config, network), HttpStatuses(config, network)
    try:
        await _until_one_ends(stop.wait(), write_once_up(database, begin_books, network.genesis))
        if stop.is_set():
            return
        follower = Follower(network.genesis, Source(lines.nodes), database)
        comparing = Comparing(Books(database, network.genesis), lines)
        proofs = ProofKeeping(database, lines)
        watching = NodeWatching(database, statuses)
        await _until_one_ends(
            stop.wait(), follower.run(), comparing.run(), proofs.run(), watching.run()
        )
    finally:
        await lines.close()
        await statuses.close()


async def _until_one_ends(*works: Coroutine[object, object, object]) -> None:
    """Run these until one of them ends, and stop the others. Raises what it raised."""
    tasks = [*map(asyncio.create_task, works)]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class Follower:
    """The one writer of what follows from the ledger."""

    def __init__(
        self,
        genesis: Genesis,
        source: Source,
        database: Database,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self._genesis = genesis
        self._source = source
        self._database = database
        self._now_ms = now_ms
        self._writer = BlockWriter()
        self._told_ms = 0
        """When somebody was last told how far a renewal is."""
        self._lacks_history = False
        """There is an alarm that nobody had our next block."""

    async def run(self) -> None:
        """Follow for ever. What fails is told, and tried again."""
        pause_s = AGAIN_S
        while True:
            began_s = time.monotonic()
            try:
                await self._follow()
            except TwoBlocks as found:
                log.critical("the books stand still", why=str(found))
                await asyncio.Event().wait()
            except AnotherWriter as other:
                log.warning("another process writes these books", height=other.height)
            except (OperationalError, SQLAlchemyError, OSError) as error:
                log.error("the books cannot follow", why=str(error))
            if time.monotonic() - began_s > AGAIN_S_MAX:
                pause_s = AGAIN_S
            await asyncio.sleep(pause_s)
            pause_s = min(AGAIN_S_MAX, 2 * pause_s)

    async def _follow(self) -> None:
        """Go on from where the database stands, until something fails. After a fail-over that is a second after its server is back."""
        await write_once_up(self._database, standing)
        await renew(self._database, self._genesis, self._tell_renewal)
        while await self._database.write(self._write_kept):
            pass
        checker = await self._database.write(self._begin)
        waiting: asyncio.Queue[Checked] = asyncio.Queue(RUNS_AHEAD)
        await _until_one_ends(self._read(checker, waiting), self._write(waiting))

    def _tell_renewal(self, height: int, goal: int) -> None:
        """Tables of an older release are being made anew."""
        now_ms = self._now_ms()
        if now_ms - self._told_ms >= TELL_MS:
            self._told_ms = now_ms
            log.info("tables are made anew for this release", height=height, goal=goal)

    def _begin(self, connection: Connection) -> Checker:
        """Who knows the last block that is written. `TwoBlocks` if the books stand still."""
        for sentence in alarms_about(connection, AlarmKind.TWO_BLOCKS).values():
            raise TwoBlocks(sentence)
        self._lacks_history = bool(alarms_about(connection, AlarmKind.HISTORY_GONE))
        found = present(standing(connection), "books without tables")
        return Checker(
            self._genesis, found.height, found.link, steps_to(connection, bounds.EPOCHS_PROVEN_MAX)
        )

    def _write_kept(self, connection: Connection) -> bool:
        """Tables that were made anew may lack the last blocks, which are here already: write the next of them. False: there is none."""
        found = present(standing(connection), "books without tables")
        blocks = blocks_from(connection, found.height + 1)
        self._writer.write(connection, blocks)
        return bool(blocks)

    async def _read(self, checker: Checker, waiting: asyncio.Queue[Checked]) -> None:
        """Ask for runs, and hand on what holds."""
        while True:
            given = await self._ask(checker.height + 1)
            said = given.by.name, given.height
            if given.run is None:
                await self._database.write(note_progress, *said, self._now_ms())
                continue
            try:
                run = await asyncio.to_thread(checker.take, given.run)
            except AnotherHistory as other:
                await waiting.join()
                await self._compare(checker, given)
                self._source.lied(given.by, other.detail)
                continue
            except Refused as lie:
                self._source.lied(given.by, lie.detail)
                continue
            last = run.blocks[-1].header
            late_ms = self._now_ms() - last.time_ms
            if last.height == given.height and late_ms > BEHIND_MS:
                self._source.behind(given.by, f"its last block is {late_ms} ms old")
            await waiting.put(Checked(run, *said))

    async def _ask(self, first: int) -> Given:
        """The next answer. That nobody has these blocks any more is an alarm."""
        try:
            return await self._source.ask(first, WAIT_MS)
        except HistoryGone as gone:
            about = AlarmKind.HISTORY_GONE, _NEXT, first, str(gone), self._now_ms()
            await self._database.write(raise_alarm, *about)
            raise

    async def _write(self, waiting: asyncio.Queue[Checked]) -> None:
        """Write what waits, all of it at once."""
        gather_s = 0.0
        while True:
            found = await gathered(waiting, gather_s)
            began_s = time.monotonic()
            await self._database.write(self._keep, found, sum(each.run.payments for each in found))
            gather_s = min(GATHER_S_MAX, GATHER * (time.monotonic() - began_s))
            for _ in found:
                waiting.task_done()

    def _keep(self, connection: Connection, found: Sequence[Checked], payments: int) -> None:
        """Rows, records and height, in one transaction."""
        runs, now_ms = [each.run for each in found], self._now_ms()
        self._writer.write(connection, [block for run in runs for block in run.blocks])
        keep_runs(connection, runs)
        note_progress(connection, found[-1].by, found[-1].node_height, now_ms, payments)
        if self._lacks_history:
            end_alarm(connection, AlarmKind.HISTORY_GONE, _NEXT, now_ms)
            self._lacks_history = False

    async def _compare(self, checker: Checker, given: Given) -> None:
        """`TwoBlocks` if the node can prove that the members have certified another block in the place of our last one. Both are kept."""
        data = await self._source.again(given, checker.height) if checker.height else None
        if data is None or not checker.contradicts(data):
            return
        height = checker.height
        sentence = (
            f"the members have certified two blocks at height {height}: the one in these books, and another that {given.by.name} gives. Both"
            f" are kept here. Ask the operators which ledger goes on, and begin that one's books in another database"
        )

        def keep(connection: Connection) -> None:
            keep_other_run(connection, BLOCK_RUN.decode(data))
            about = str(height)
            raise_alarm(connection, AlarmKind.TWO_BLOCKS, about, height, sentence, self._now_ms())

        await self._database.keep(keep)
        raise TwoBlocks(sentence)


async def gathered(waiting: asyncio.Queue[Checked], gather_s: float) -> list[Checked]:
    """What one transaction takes: what comes within `gather_s`, at least one run, and no more than `PAYMENTS_AT_ONCE` ask for."""
    found = list[Checked]()
    with suppress(TimeoutError):
        async with asyncio.timeout(gather_s):
            while sum(each.run.payments for each in found) < PAYMENTS_AT_ONCE:
                found.append(await waiting.get())
    return found or [await waiting.get()]
