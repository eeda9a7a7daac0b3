"""The block follower: fetches, verifies and indexes blocks in a pipeline.

The stored blocks, derived rows and height are committed in one transaction, so the process can be
killed at any time without losing or duplicating data. Blocks that arrive during a transaction are
batched into the next one, so the cost per block falls as the lag grows.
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

from tallystick.common.clock import unix_ms
from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError, Refused, present
from tallystick.network.wire.genesis import Genesis
from tallystick.services.books.block_store.block_ranges import (
    blocks_from,
    epoch_steps_to,
    store_conflicting_range,
    store_ranges,
)
from tallystick.services.books.certified_block import VerifiedRange
from tallystick.services.books.config import BooksConfig
from tallystick.services.books.database import Database, write_when_reachable
from tallystick.services.books.projection.block_writer import BlockWriter, ConcurrentWriter
from tallystick.services.books.projection.table_generations import (
    generation_state,
    initialize_books,
)
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.rebuild import rebuild_if_outdated
from tallystick.services.books.shard import adopt_shard
from tallystick.services.books.sync.alerts import (
    BooksAlertKind,
    open_alerts_of_kind,
    raise_alert,
    resolve_alert,
)
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier, DivergentHistory
from tallystick.services.books.sync.incoming_collector import IncomingCollector
from tallystick.services.books.sync.node_client import NodeConnections, open_network
from tallystick.services.books.sync.node_monitor import HttpStatuses, NodeMonitor
from tallystick.services.books.sync.node_selection import (
    BlockResponse,
    HistoryUnavailable,
    NodeSelector,
)
from tallystick.services.books.sync.progress import record_progress
from tallystick.services.books.sync.proof_collector import ProofCollector
from tallystick.services.books.sync.reconciliation import BalanceReconciler

WAIT_MS: Final = 5_000
"""How long a node may wait for its next block before another is tried. An idle network makes one a
second.
"""
BEHIND_MS: Final = 5_000
"""A node whose latest block is older than this may be lagging behind other nodes."""
RUNS_AHEAD: Final = 8
"""Maximum number of verified ranges queued for writing. Each is about 1 MB or 2,500 payments."""
BATCH_PAYMENTS: Final = 16_384
"""Payments after which a transaction is committed. Keeps SQLite readers' waits to about half a
second.
"""
GATHER: Final = 4
"""After a transaction, wait this multiple of its duration for more blocks, up to `GATHER_S_MAX`.

Ids are random, so each transaction rewrites most pages of their indexes. 1,000 payments in a
separate transaction cost as much as 2,500 in a large one.
"""
GATHER_S_MAX: Final = 0.25
AGAIN_S: Final = 1.0
"""Initial retry delay after a failure. It doubles up to `AGAIN_S_MAX`."""
AGAIN_S_MAX: Final = 30.0
PROGRESS_LOG_INTERVAL_MS: Final = 10_000
"""Interval between progress log messages during a rebuild."""

_NEXT: Final = "the next block"
"""The subject of the alert for missing history."""

log = structlog.get_logger("tallystick.books")


class ForkDetected(OperationalError):
    """The validators have certified two different blocks at the same height."""


@dataclass(frozen=True, slots=True)
class FetchedRange:
    """A verified block range, with the name and height of the node that provided it."""

    run: VerifiedRange
    by: str
    node_height: int


async def follow(config: BooksConfig, database: Database, stop: asyncio.Event) -> None:
    """Index the ledger until `stop` is set.

    Raises `OperationalError` if the database belongs to another network or a file cannot be used.
    """
    network = open_network(config)
    lines, statuses = NodeConnections(config, network), HttpStatuses(config, network)
    try:
        await _until_one_ends(
            stop.wait(), write_when_reachable(database, initialize_books, network.genesis)
        )
        if stop.is_set():
            return
        await database.write(adopt_shard, network.genesis, config.banks)
        follower = BlockFollower(network.genesis, NodeSelector(lines.nodes), database)
        comparing = BalanceReconciler(Books(database, network.genesis), lines)
        proofs = ProofCollector(database, lines)
        incoming = IncomingCollector(database, lines)
        watching = NodeMonitor(database, statuses)
        await _until_one_ends(
            stop.wait(),
            follower.run(),
            comparing.run(),
            proofs.run(),
            incoming.run(),
            watching.run(),
        )
    finally:
        await lines.close()
        await statuses.close()


async def _until_one_ends(*works: Coroutine[object, object, object]) -> None:
    """Run coroutines until the first one finishes, then cancel the rest. Propagates its
    exception.
    """
    tasks = [*map(asyncio.create_task, works)]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class BlockFollower:
    """Fetches, verifies and indexes blocks. It is the only writer of ledger-derived data."""

    def __init__(
        self,
        genesis: Genesis,
        source: NodeSelector,
        database: Database,
        now_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._genesis = genesis
        self._source = source
        self._database = database
        self._now_ms = now_ms
        self._writer = BlockWriter()
        self._told_ms = 0
        """Time of the last log message about rebuild progress."""
        self._lacks_history = False
        """Whether an alert is open because no node had the next block."""

    async def run(self) -> None:
        """Index blocks until cancelled, logging and retrying after failures."""
        pause_s = AGAIN_S
        while True:
            began_s = time.monotonic()
            try:
                await self._follow()
            except ForkDetected as found:
                log.critical("indexing has stopped", why=str(found))
                await asyncio.Event().wait()
            except ConcurrentWriter as other:
                log.warning("another process is writing to the books database", height=other.height)
            except (OperationalError, SQLAlchemyError, OSError) as error:
                log.error("indexing failed and will be retried", why=str(error))
            if time.monotonic() - began_s > AGAIN_S_MAX:
                pause_s = AGAIN_S
            await asyncio.sleep(pause_s)
            pause_s = min(AGAIN_S_MAX, 2 * pause_s)

    async def _follow(self) -> None:
        """Index from the database's current height until an error occurs.

        After a failover, indexing resumes within a second of the database becoming available.
        """
        await write_when_reachable(self._database, generation_state)
        await rebuild_if_outdated(self._database, self._genesis, self._log_rebuild_progress)
        while await self._database.write(self._write_kept):
            pass
        checker = await self._database.write(self._begin)
        waiting: asyncio.Queue[FetchedRange] = asyncio.Queue(RUNS_AHEAD)
        await _until_one_ends(self._read(checker, waiting), self._write(waiting))

    def _log_rebuild_progress(self, height: int, goal: int) -> None:
        """Log the progress of rebuilding an older release's tables, at most once per
        `PROGRESS_LOG_INTERVAL_MS`.
        """
        now_ms = self._now_ms()
        if now_ms - self._told_ms >= PROGRESS_LOG_INTERVAL_MS:
            self._told_ms = now_ms
            log.info("rebuilding tables for this release", height=height, goal=goal)

    def _begin(self, connection: Connection) -> BlockRangeVerifier:
        """Return a block verifier that continues from the last indexed block. Raises `ForkDetected`
        if a fork alert is open.
        """
        for sentence in open_alerts_of_kind(connection, BooksAlertKind.TWO_BLOCKS).values():
            raise ForkDetected(sentence)
        self._lacks_history = bool(open_alerts_of_kind(connection, BooksAlertKind.HISTORY_GONE))
        found = present(
            generation_state(connection), "the books database has no current table generation"
        )
        return BlockRangeVerifier(
            self._genesis,
            found.height,
            found.link,
            epoch_steps_to(connection, bounds.EPOCHS_PROVEN_MAX),
        )

    def _write_kept(self, connection: Connection) -> bool:
        """Index the next blocks that are already stored locally but are missing from the tables, as
        happens after a rebuild. Return False if there are none.
        """
        found = present(
            generation_state(connection), "the books database has no current table generation"
        )
        blocks = blocks_from(connection, found.height + 1)
        self._writer.write(connection, blocks)
        return bool(blocks)

    async def _read(
        self, checker: BlockRangeVerifier, waiting: asyncio.Queue[FetchedRange]
    ) -> None:
        """Fetch and verify block ranges, and queue the valid ones for writing."""
        while True:
            given = await self._ask(checker.height + 1)
            said = given.by.name, given.height
            if given.run is None:
                await self._database.write(record_progress, *said, self._now_ms())
                continue
            try:
                run = await asyncio.to_thread(checker.take, given.run)
            except DivergentHistory as other:
                await waiting.join()
                await self._compare(checker, given)
                self._source.report_invalid(given.by, other.detail)
                continue
            except Refused as lie:
                self._source.report_invalid(given.by, lie.detail)
                continue
            last = run.blocks[-1].header
            late_ms = self._now_ms() - last.time_ms
            if last.height == given.height and late_ms > BEHIND_MS:
                self._source.behind(given.by, f"its last block is {late_ms} ms old")
            await waiting.put(FetchedRange(run, *said))

    async def _ask(self, first: int) -> BlockResponse:
        """Fetch blocks from height `first`. Raise an alert if no node has them any longer."""
        try:
            return await self._source.ask(first, WAIT_MS)
        except HistoryUnavailable as gone:
            about = BooksAlertKind.HISTORY_GONE, _NEXT, first, str(gone), self._now_ms()
            await self._database.write(raise_alert, *about)
            raise

    async def _write(self, waiting: asyncio.Queue[FetchedRange]) -> None:
        """Write the queued block ranges in batches."""
        gather_s = 0.0
        while True:
            found = await collect_batch(waiting, gather_s)
            began_s = time.monotonic()
            await self._database.write(self._keep, found, sum(each.run.payments for each in found))
            gather_s = min(GATHER_S_MAX, GATHER * (time.monotonic() - began_s))
            for _ in found:
                waiting.task_done()

    def _keep(self, connection: Connection, found: Sequence[FetchedRange], payments: int) -> None:
        """Write the derived rows, the raw blocks and the new height in one transaction."""
        runs, now_ms = [each.run for each in found], self._now_ms()
        written = self._writer.write(connection, [block for run in runs for block in run.blocks])
        store_ranges(connection, runs, written)
        record_progress(connection, found[-1].by, found[-1].node_height, now_ms, payments)
        if self._lacks_history:
            resolve_alert(connection, BooksAlertKind.HISTORY_GONE, _NEXT, now_ms)
            self._lacks_history = False

    async def _compare(self, checker: BlockRangeVerifier, given: BlockResponse) -> None:
        """Raise `ForkDetected` if the node proves that a different block was certified at the last
        indexed height.

        Both blocks are stored as evidence.
        """
        data = await self._source.again(given, checker.height) if checker.height else None
        if data is None or not checker.contradicts(data):
            return
        height = checker.height
        sentence = (
            f"the validators have certified two blocks at height {height}: the one in this "
            f"database, and a different one from {given.by.name}. Both are stored here. Ask "
            "the operators which ledger continues, and index it into a new database"
        )

        def keep(connection: Connection) -> None:
            store_conflicting_range(connection, BLOCK_RUN.decode(data))
            about = str(height)
            raise_alert(
                connection, BooksAlertKind.TWO_BLOCKS, about, height, sentence, self._now_ms()
            )

        await self._database.keep(keep)
        raise ForkDetected(sentence)


async def collect_batch(
    waiting: asyncio.Queue[FetchedRange], gather_s: float
) -> list[FetchedRange]:
    """Collect the block ranges for one transaction, waiting up to `gather_s` for more.

    Returns at least one range, and stops early at `BATCH_PAYMENTS` payments.
    """
    found = list[FetchedRange]()
    with suppress(TimeoutError):
        async with asyncio.timeout(gather_s):
            while sum(each.run.payments for each in found) < BATCH_PAYMENTS:
                found.append(await waiting.get())
    return found or [await waiting.get()]
