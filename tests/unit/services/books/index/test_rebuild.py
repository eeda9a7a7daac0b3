"""The tables can be rebuilt at any time while the follower runs, even if the rebuild is killed
repeatedly.
"""

import asyncio
from collections.abc import Sequence

import pytest
from sqlalchemy import Connection, inspect, select, update

from tallystick.common.errors import OperationalError
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.errors import Refused
from tallystick.services.books.index import rebuild as rebuilding
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.index.rebuild import rebuild_if_outdated, rebuild_tables
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.database.blocks.block_ranges import store_ranges
from tallystick.services.database.blocks.certified_block import VerifiedRange
from tallystick.services.database.generations.table_generations import (
    initialize_books,
    read_generation_state,
)
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.ledger import FORMAT
from tallystick.services.database.tables.permanent import GENERATIONS
from tallystick.services.sql.connections import Database, open_database
from tests.books.block_ranges import iter_encoded_ranges
from tests.books.ledgers import UPGRADE_BLOCKS, FakeLedger, build_random_ledger
from tests.books.postgres import Server


def verify_ranges(ledger: FakeLedger) -> list[VerifiedRange]:
    checker = BlockRangeVerifier(ledger.genesis, 0, ledger.blocks[0].header.parent_link)
    return [checker.verify_next_range(data) for data in iter_encoded_ranges(ledger)]


def index_ranges(
    connection: Connection, writer: BlockWriter, ranges: Sequence[VerifiedRange]
) -> None:
    """Store and index new blocks as the follower does."""
    store_ranges(connection, ranges)
    writer.write(connection, [block for block_range in ranges for block in block_range.blocks])


def read_all_rows(snapshot: ReadSnapshot) -> dict[str, list[tuple[object, ...]]]:
    """Return all rows of the current table generation."""
    return {
        name.removesuffix(f"_{snapshot.tables.generation}"): sorted(
            (tuple(row) for row in snapshot.connection.execute(select(table))), key=repr
        )
        for name, table in snapshot.tables.metadata.tables.items()
    }


def read_generations(connection: Connection) -> list[tuple[int, str]]:
    columns = select(GENERATIONS.c.number, GENERATIONS.c.state)
    return [tuple(row) for row in connection.execute(columns)]


def ignore_progress(height: int, goal: int) -> None:
    """Ignore progress reports."""


class Killed(Exception):
    """Raised to simulate SIGKILL."""


@pytest.mark.parametrize("level", [1, NEWEST])
async def test_rebuild_keeps_rows_and_drops_old_tables(database: Database, level: int) -> None:
    ledger = build_random_ledger(1, blocks=130, payments=4, customer_count=4, level=level)
    await database.write(initialize_books, ledger.genesis)
    await database.write(index_ranges, BlockWriter(), verify_ranges(ledger))
    books = Books(database, ledger.genesis)
    rows_before = await books.run_query(read_all_rows)
    await rebuild_tables(database, ledger.genesis, ignore_progress, grace_s=0)
    assert await books.run_query(read_all_rows) == rows_before
    assert await database.read(read_generations) == [(2, "current")]
    names = await database.read(lambda connection: inspect(connection).get_table_names())
    assert [name for name in names if name.endswith("_1")] == []


async def test_rebuild_succeeds_with_lagging_replica(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rebuilding, "PAYMENTS_PER_BATCH", 100)
    ledger = build_random_ledger(1, blocks=130, payments=4, customer_count=4)
    urls = server.create_database(), server.create_database()
    for url in urls:  # the second database is not updated after this
        database = open_database(url)
        await database.write(initialize_books, ledger.genesis)
        await database.write(index_ranges, BlockWriter(), verify_ranges(ledger))
        await database.close()
    primary, replica = urls
    database = open_database(primary, replica)
    await rebuild_tables(database, ledger.genesis, ignore_progress, grace_s=0)
    assert await database.write(read_generations) == [(2, "current")]
    await database.close()


async def test_follower_keeps_writing_during_rebuild(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rebuilding, "PAYMENTS_PER_BATCH", 10)
    ledger = build_random_ledger(2, blocks=200, payments=4, customer_count=4)
    ranges, writer, progress = verify_ranges(ledger), BlockWriter(), []
    await database.write(initialize_books, ledger.genesis)
    await database.write(index_ranges, writer, ranges[:1])

    async def run_follower() -> None:
        for block_range in ranges[1:]:
            await database.write(index_ranges, writer, [block_range])

    follower_task = asyncio.create_task(run_follower())
    await rebuild_tables(
        database, ledger.genesis, lambda *heights: progress.append(heights), grace_s=0
    )
    await follower_task
    assert progress
    books = Books(database, ledger.genesis)
    rows_after = await books.run_query(read_all_rows)
    assert len(rows_after["blocks"]) == len(ledger.blocks) + 1
    await rebuild_tables(database, ledger.genesis, ignore_progress, grace_s=0)
    assert await books.run_query(read_all_rows) == rows_after


async def test_killed_rebuild_resumes_and_cleans_up(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rebuilding, "PAYMENTS_PER_BATCH", 100)
    ledger = build_random_ledger(3, blocks=200, payments=4, customer_count=4)
    await database.write(initialize_books, ledger.genesis)
    await database.write(index_ranges, BlockWriter(), verify_ranges(ledger))
    books = Books(database, ledger.genesis)
    rows_before, killed_heights = await books.run_query(read_all_rows), []

    def kill(height: int, goal: int) -> None:
        killed_heights.append(height)
        raise Killed

    for _ in range(2):
        with pytest.raises(Killed):
            await rebuild_tables(database, ledger.genesis, kill, grace_s=0)
        assert await books.run_query(read_all_rows) == rows_before
    assert killed_heights[1] > killed_heights[0] > 0, "the second rebuild started over"
    await rebuild_tables(database, ledger.genesis, ignore_progress, grace_s=0)
    assert await books.run_query(read_all_rows) == rows_before
    assert await database.read(read_generations) == [(2, "current")]


async def test_older_tables_are_rebuilt_and_newer_ones_refused(
    database: Database,
) -> None:
    ledger = build_random_ledger(4, blocks=5, payments=4, customer_count=4)
    ranges, writer = verify_ranges(ledger), BlockWriter()
    await database.write(initialize_books, ledger.genesis)
    await database.write(index_ranges, writer, ranges)

    async def set_format(format_: int) -> None:
        await database.write(
            lambda connection: (
                connection.execute(update(GENERATIONS).values(format=format_)) and None
            )
        )

    await set_format(FORMAT + 1)
    await rebuild_tables(database, ledger.genesis, ignore_progress, 0)  # a rollback
    assert (await database.write(read_generation_state)).format == FORMAT

    await set_format(FORMAT - 1)
    await database.write(initialize_books, ledger.genesis)
    ledger.seal()
    new_blocks = [ledger.blocks[-1]]
    with pytest.raises(OperationalError, match="an older release"):
        await database.write(writer.write, new_blocks)
    await rebuild_if_outdated(database, ledger.genesis, ignore_progress, grace_s=0)
    await database.write(writer.write, new_blocks)
    state = await database.write(read_generation_state)
    assert state is not None
    assert (state.number, state.format, state.height) == (3, FORMAT, len(ledger.blocks))

    await set_format(FORMAT + 1)
    ledger.seal()
    with pytest.raises(OperationalError, match="a newer release"):
        await database.write(writer.write, [ledger.blocks[-1]])
    with pytest.raises(OperationalError, match="a newer release"):
        await database.write(initialize_books, ledger.genesis)
    with pytest.raises(Refused, match="different release"):
        await Books(database, ledger.genesis).run_query(lambda snapshot: snapshot.as_of)


async def test_short_rebuild_reports_final_height(database: Database) -> None:
    ledger, progress = build_random_ledger(2, blocks=5, payments=2, customer_count=4), []
    await database.write(initialize_books, ledger.genesis)
    await database.write(index_ranges, BlockWriter(), verify_ranges(ledger))
    await rebuild_tables(
        database, ledger.genesis, lambda *heights: progress.append(heights), grace_s=0
    )
    assert progress == [(len(ledger.blocks), len(ledger.blocks))]


async def test_rebuild_holds_a_bounded_number_of_empty_blocks(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger, batch_sizes, write = FakeLedger(), [], BlockWriter.write
    for _ in range(200 - UPGRADE_BLOCKS):
        ledger.seal()
    await database.write(initialize_books, ledger.genesis)
    await database.write(index_ranges, BlockWriter(), verify_ranges(ledger))

    def record_batch(writer, connection, blocks):
        batch_sizes.append(len(blocks))
        return write(writer, connection, blocks)

    monkeypatch.setattr(rebuilding, "BLOCKS_PER_BATCH", 64)
    monkeypatch.setattr(BlockWriter, "write", record_batch)
    await rebuild_tables(database, ledger.genesis, ignore_progress, grace_s=0)
    assert batch_sizes == [64, 64, 64, 8]
