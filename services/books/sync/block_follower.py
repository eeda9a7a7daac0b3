"""The block follower: fetches, verifies and indexes blocks in a pipeline.

The stored blocks, derived rows and height are committed in one transaction, so the process can be
killed at any time without losing or duplicating data. Blocks that arrive during a transaction are
batched into the next one, so the cost per block falls as the lag grows.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import structlog
from sqlalchemy import Connection
from sqlalchemy.exc import SQLAlchemyError

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError, require_present
from tallystick.common.tracing import Traces
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import Attest
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND, starts_with_fields
from tallystick.services.books.index.projection.block_writer import BlockWriter, ConcurrentWriter
from tallystick.services.books.index.rebuild import rebuild_if_outdated
from tallystick.services.books.sync.alerts import (
    BooksAlertKind,
    list_open_alerts_of_kind,
    raise_alert,
    resolve_alert,
)
from tallystick.services.books.sync.block_verifier import (
    BlockRangeVerifier,
    DivergentHistory,
    MissingFindings,
)
from tallystick.services.books.sync.feed_source import BankFeed
from tallystick.services.books.sync.gap_filler import create_gap_filler
from tallystick.services.books.sync.incoming_collector import IncomingCollector
from tallystick.services.books.sync.node_client import (
    NodeConnections,
    NodeRequestError,
    load_network_file,
)
from tallystick.services.books.sync.node_monitor import HttpStatusSource, NodeMonitor
from tallystick.services.books.sync.node_selection import (
    BlockResponse,
    HistoryUnavailable,
    NodeSelector,
)
from tallystick.services.books.sync.progress import record_progress
from tallystick.services.books.sync.proof_collector import ProofCollector
from tallystick.services.books.sync.range_merger import run_range_merger
from tallystick.services.books.sync.range_source import FullBlockSource, RangeSource
from tallystick.services.books.sync.reconciliation import BalanceReconciler
from tallystick.services.database.blocks.block_ranges import (
    load_blocks_from,
    load_validator_set_changes,
    store_conflicting_range,
    store_ranges,
)
from tallystick.services.database.blocks.certified_block import VerifiedRange
from tallystick.services.database.generations.store_initialization import initialize_store
from tallystick.services.database.generations.table_generations import read_generation_state
from tallystick.services.database.migration_runner import check_migration_allowed
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.shard import record_or_check_shard
from tallystick.services.database.store import payment_traces
from tallystick.services.runtime.books_config import BooksConfig
from tallystick.services.sql.connections import Database, write_when_reachable
from tallystick.services.sql.leases import Lease

WAIT_MS: Final = 5_000
"""How long a node may wait for its next block before another is tried. An idle network makes one a
second.
"""
BEHIND_MS: Final = 5_000
"""A node whose latest block is older than this may be lagging behind other nodes."""
CATCH_UP_SPEED_MIN: Final = 2
"""A node must serve old blocks this many times faster than they were made, or another is tried."""
QUEUED_RANGES_MAX: Final = 8
"""Maximum number of verified ranges queued for writing. Each is about 1 MB or 2,500 payments."""
BATCH_PAYMENTS: Final = 16_384
"""Payments after which a transaction is committed. Keeps SQLite readers' waits to about half a
second.
"""
BATCH_WAIT_FACTOR: Final = 4
"""After a transaction, wait this multiple of its CPU time for more blocks, up to
`BATCH_WAIT_S_MAX`.

Ids are random, so each transaction rewrites most pages of their indexes. 1,000 payments in a
separate transaction cost as much as 2,500 in a large one.
"""
BATCH_WAIT_S_MAX: Final = 0.25
RETRY_S: Final = 1.0
"""Initial retry delay after a failure. It doubles up to `RETRY_S_MAX`."""
RETRY_S_MAX: Final = 30.0
PROGRESS_LOG_INTERVAL_MS: Final = 10_000
"""Interval between progress log messages during a rebuild."""

_MISSING_HISTORY_SUBJECT: Final = "the next block"
"""The subject of the alert for missing history."""

log = structlog.get_logger("tallystick.books")


class ForkDetected(OperationalError):
    """The validators have certified two different blocks at the same height."""


@dataclass(frozen=True, slots=True)
class FetchedRange:
    """A verified block range, with the name and height of the node that provided it."""

    block_range: VerifiedRange
    node_name: str
    node_height: int


async def follow(
    config: BooksConfig,
    database: Database,
    stop: asyncio.Event,
    *jobs: Callable[[], Coroutine[object, object, None]],
) -> None:
    """Index the ledger and run `jobs` until `stop` is set, or stand by while another process does.

    Raises `OperationalError` if the database belongs to another network or a file cannot be used.
    """
    network = load_network_file(config)
    connections = NodeConnections(config, network)
    all_nodes = NodeConnections(replace(config, follow=()), network)
    status_source = HttpStatusSource(config, network)
    genesis = network.genesis
    selector = NodeSelector(connections.nodes)

    def is_cut_off() -> bool:
        return selector.is_cut_off()  # the current term's selector

    lease = Lease(database, "follower", measure_impairment=is_cut_off)

    async def index() -> None:
        nonlocal selector
        selector = NodeSelector(connections.nodes)  # without the backoffs of an earlier term
        gap_filler = create_gap_filler(Books(database, genesis), config, all_nodes)
        skip_gap = partial(gap_filler.continue_from_base, all_nodes)
        feed = None
        if (bank := connections.feed_bank) is not None:
            feed = BankFeed(genesis, bank, connections, selector, database)
        await _run_until_first_finishes(
            BlockFollower(genesis, selector, database, unix_ms, feed, lease, skip_gap).run(),
            gap_filler.run(),
            run_range_merger(database),
            BalanceReconciler(Books(database, genesis), connections).run(),
            ProofCollector(database, connections).run(),
            *([] if feed else [IncomingCollector(database, connections).run()]),
            NodeMonitor(database, status_source).run(),
            *(job() for job in jobs),
        )

    async def prepare_and_index() -> None:
        await check_migration_allowed(database, config.migrate_at_start)
        await write_when_reachable(database, initialize_store, genesis)
        await database.write(record_or_check_shard, genesis, config.banks)
        await lease.run_while_held(index)

    try:
        await _run_until_first_finishes(stop.wait(), prepare_and_index())
    finally:
        await connections.close()
        await all_nodes.close()
        await status_source.close()


async def _run_until_first_finishes(*coroutines: Coroutine[object, object, object]) -> None:
    """Run coroutines until the first one finishes, then cancel the rest. Propagates its
    exception.
    """
    tasks = [*map(asyncio.create_task, coroutines)]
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
        range_source: RangeSource | None = None,
        lease: Lease | None = None,
        skip_gap: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """`skip_gap` moves the database to a base state if no node has its next block."""
        self._lease, self._skip_gap = lease, skip_gap
        self._range_source = range_source or FullBlockSource()
        self._genesis = genesis
        self._source = source
        self._database = database
        self._now_ms = now_ms
        self._writer = BlockWriter()
        self._last_log_ms = 0
        """Time of the last log message about rebuild progress."""
        self._lacks_history = False
        """Whether an alert is open because no node had the next block."""

    async def run(self) -> None:
        """Index blocks until cancelled, logging and retrying after failures."""
        pause_s = RETRY_S
        while True:
            start_s = time.monotonic()
            try:
                await self._index_across_gaps()
            except ForkDetected as fork:
                log.critical("indexing has stopped", why=str(fork))
                await asyncio.Event().wait()
            except ConcurrentWriter as conflict:
                log.warning(
                    "another process is writing to the books database", height=conflict.height
                )
            except (OperationalError, SQLAlchemyError, OSError) as error:
                log.error("indexing failed and will be retried", why=str(error))
            if time.monotonic() - start_s > RETRY_S_MAX:
                pause_s = RETRY_S
            await asyncio.sleep(pause_s)
            pause_s = min(RETRY_S_MAX, 2 * pause_s)

    async def _index_across_gaps(self) -> None:
        while True:
            try:
                await self._index_blocks()
            except HistoryUnavailable as error:
                if self._skip_gap is None:
                    raise
                log.warning("downloading a base state", why=str(error))
                await self._skip_gap()

    async def _index_blocks(self) -> None:
        """Index from the database's current height until an error occurs.

        After a failover, indexing resumes within a second of the database becoming available.
        """
        await write_when_reachable(self._database, read_generation_state)
        await rebuild_if_outdated(self._database, self._genesis, self._log_rebuild_progress)
        while await self._database.write(self._index_stored_blocks):
            pass
        verifier = await self._database.write(self._create_verifier)
        await self._range_source.prepare(self._database)
        queue: asyncio.Queue[FetchedRange] = asyncio.Queue(QUEUED_RANGES_MAX)
        await _run_until_first_finishes(
            self._fetch_ranges_or_alert(verifier, queue), self._write_ranges(queue)
        )

    def _log_rebuild_progress(self, height: int, goal: int) -> None:
        """Log the progress of rebuilding an older release's tables, at most once per
        `PROGRESS_LOG_INTERVAL_MS`.
        """
        now_ms = self._now_ms()
        if now_ms - self._last_log_ms >= PROGRESS_LOG_INTERVAL_MS:
            self._last_log_ms = now_ms
            log.info("rebuilding tables for this release", height=height, goal=goal)

    def _create_verifier(self, connection: Connection) -> BlockRangeVerifier:
        """Return a block verifier that continues from the last indexed block. Raises `ForkDetected`
        if a fork alert is open.
        """
        fork_alerts = list_open_alerts_of_kind(connection, BooksAlertKind.TWO_BLOCKS)
        if fork_alerts:
            raise ForkDetected(next(iter(fork_alerts.values())))
        history_alerts = list_open_alerts_of_kind(connection, BooksAlertKind.HISTORY_GONE)
        self._lacks_history = bool(history_alerts)
        state = require_present(
            read_generation_state(connection), "the books database has no current table generation"
        )
        return BlockRangeVerifier(
            self._genesis,
            state.height,
            state.link,
            load_validator_set_changes(connection),
        )

    def _index_stored_blocks(self, connection: Connection) -> bool:
        """Index the next blocks that are already stored locally but are missing from the tables, as
        happens after a rebuild. Return False if there are none.
        """
        state = require_present(
            read_generation_state(connection), "the books database has no current table generation"
        )
        blocks = load_blocks_from(connection, state.height + 1)
        self._writer.write(connection, blocks)
        return bool(blocks)

    async def _fetch_ranges(
        self, verifier: BlockRangeVerifier, queue: asyncio.Queue[FetchedRange]
    ) -> None:
        """Fetch and verify block ranges, and queue the valid ones for writing."""
        previous_time_ms = None
        while True:
            response = await self._source.fetch_blocks(verifier.height + 1, WAIT_MS)
            received_s = time.monotonic()
            node = response.sender
            if response.encoded_range is None:
                await self._database.write(
                    record_progress, node.name, response.height, self._now_ms()
                )
                continue
            try:
                block_range = await self._range_source.verify_range(
                    verifier, response.encoded_range, node.name
                )
            except NodeRequestError as error:
                self._source.report_unconfirmed(node, str(error))
                continue
            except MissingFindings as error:
                self._source.report_incomplete(node, str(error))
                continue
            except DivergentHistory as divergence:
                await queue.join()
                await self._check_for_fork(verifier, response)
                self._source.report_invalid(node, divergence.detail)
                continue
            except Refused as error:
                self._source.report_invalid(node, error.detail)
                continue
            last_header = block_range.blocks[-1].header
            age_ms = self._now_ms() - last_header.time_ms
            gained_ms = last_header.time_ms - (previous_time_ms or last_header.time_ms)
            previous_time_ms = last_header.time_ms
            # The reported height is unverified, so a node must also gain on the ledger.
            is_slow = gained_ms < CATCH_UP_SPEED_MIN * 1_000 * node.response_s
            may_lag = last_header.height >= response.height or self._range_source.rotates_nodes
            if (may_lag or is_slow) and age_ms > BEHIND_MS:
                self._source.mark_lagging(node, f"its last block is {age_ms} ms old")
            await queue.put(FetchedRange(block_range, node.name, response.height))
            pause_s = received_s + self._range_source.poll_interval_s - time.monotonic()
            if pause_s > 0 and last_header.height >= response.height:
                await asyncio.sleep(pause_s)

    async def _fetch_ranges_or_alert(
        self, verifier: BlockRangeVerifier, queue: asyncio.Queue[FetchedRange]
    ) -> None:
        """Fetch block ranges. Raise an alert if too few nodes still have the next block."""
        try:
            await self._fetch_ranges(verifier, queue)
        except HistoryUnavailable as error:
            await queue.join()
            await self._database.write(
                raise_alert,
                BooksAlertKind.HISTORY_GONE,
                _MISSING_HISTORY_SUBJECT,
                verifier.height + 1,
                str(error),
                self._now_ms(),
            )
            raise

    async def _write_ranges(self, queue: asyncio.Queue[FetchedRange]) -> None:
        wait_s = 0.0
        while True:
            batch = await collect_batch(queue, wait_s)
            start_s, start_ns = time.process_time(), time.time_ns()
            payment_count = sum(fetched.block_range.payments for fetched in batch)
            await self._database.write(self._store_batch, batch, payment_count)
            if payment_count:
                payment_traces.record_step(
                    "index payment", partial(self._load_traces, batch), start_ns
                )
            wait_s = min(BATCH_WAIT_S_MAX, BATCH_WAIT_FACTOR * (time.process_time() - start_s))
            for _ in batch:
                queue.task_done()

    async def _load_traces(self, batch: Sequence[FetchedRange]) -> Traces:
        first, last = batch[0].block_range.blocks[0], batch[-1].block_range.blocks[-1]
        heights = first.header.height, last.header.height
        books = Books(self._database, self._genesis)
        return await books.run_query(payment_traces.read_block_traces, *heights)

    def _store_batch(
        self, connection: Connection, batch: Sequence[FetchedRange], payment_count: int
    ) -> None:
        """Write the derived rows, the raw blocks and the new height in one transaction."""
        if self._lease is not None:  # so that a standby does not interrupt a slow batch
            self._lease.check_held(connection)
        ranges = [fetched.block_range for fetched in batch]
        now_ms = self._now_ms()
        blocks = [block for block_range in ranges for block in block_range.blocks]
        write_result = self._writer.write(connection, blocks)
        store_ranges(connection, ranges, write_result)
        self._range_source.store_supplementary_data(connection, ranges)
        record_progress(
            connection, batch[-1].node_name, batch[-1].node_height, now_ms, payment_count
        )
        if self._lacks_history:
            resolve_alert(connection, BooksAlertKind.HISTORY_GONE, _MISSING_HISTORY_SUBJECT, now_ms)
            self._lacks_history = False

    async def _check_for_fork(self, verifier: BlockRangeVerifier, response: BlockResponse) -> None:
        """Raise `ForkDetected` if the node proves that a different block was certified at the last
        indexed height.

        Both blocks are stored as evidence.
        """
        data = (
            await self._source.fetch_from_same_node(response, verifier.height)
            if verifier.height
            else None
        )
        decode_range = self._range_source.decode_range
        if data is None or not verifier.is_conflicting_range(data, decode_range):
            return
        height = verifier.height
        message = (
            f"the validators have certified two blocks at height {height}: the one in this "
            f"database, and a different one from {response.sender.name}. Both are stored here. Ask "
            "the operators which ledger continues, and index it into a new database"
        )

        def record_fork(connection: Connection) -> None:
            store_conflicting_range(connection, decode_range(data))
            subject = str(height)
            raise_alert(
                connection, BooksAlertKind.TWO_BLOCKS, subject, height, message, self._now_ms()
            )

        await self._database.write_durably(record_fork)
        raise ForkDetected(message)


async def collect_batch(queue: asyncio.Queue[FetchedRange], wait_s: float) -> list[FetchedRange]:
    """Collect the block ranges for one transaction, waiting up to `wait_s` for more.

    Returns at least one range, and stops early at `BATCH_PAYMENTS` payments. Attestations alone
    wait up to `BATCH_WAIT_S_MAX` longer, to share the commit of their payments.
    """
    batch = list[FetchedRange]()
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            while sum(fetched.block_range.payments for fetched in batch) < BATCH_PAYMENTS:
                batch.append(await queue.get())
    batch = batch or [await queue.get()]
    with suppress(TimeoutError):
        async with asyncio.timeout(BATCH_WAIT_S_MAX):
            while len(batch) < QUEUED_RANGES_MAX and _has_only_attestations(batch):
                batch.append(await queue.get())
    return batch


def _has_only_attestations(batch: Sequence[FetchedRange]) -> bool:
    blocks = [block for fetched in batch for block in fetched.block_range.blocks]
    bodies = [block.bodies[index] for block in blocks for index in block.ordered_indexes]
    if not bodies or any(block.deferred_indexes for block in blocks):
        return False
    return all(starts_with_fields(body, NUMBER_BY_KIND[Attest]) for body in bodies)
