"""The tables can be rebuilt at any time while the follower runs, even if the rebuild is killed
repeatedly.
"""

import asyncio
from collections.abc import Sequence

import pytest
from sqlalchemy import Connection, inspect, select, update

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books import rebuild as rebuilding
from tallystick.services.books.block_store.block_ranges import store_ranges
from tallystick.services.books.certified_block import VerifiedRange
from tallystick.services.books.database import Database, open_database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import (
    generation_state,
    initialize_books,
)
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.rebuild import rebuild, rebuild_if_outdated
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.books.tables import FORMAT, GENERATIONS
from tests.books.ledgers import Town, random_town
from tests.books.postgres import Server
from tests.books.runs import runs_of


def checked(town: Town) -> list[VerifiedRange]:
    checker = BlockRangeVerifier(town.genesis, 0, town.blocks[0].header.parent_link)
    return [checker.take(data) for data in runs_of(town)]


def follow(connection: Connection, writer: BlockWriter, runs: Sequence[VerifiedRange]) -> None:
    """Store and index new blocks as the follower does."""
    store_ranges(connection, runs)
    writer.write(connection, [block for run in runs for block in run.blocks])


def all_rows(look: ReadSnapshot) -> dict[str, list[tuple[object, ...]]]:
    """Return all rows of the current table generation."""
    return {
        name.removesuffix(f"_{look.tables.generation}"): sorted(
            (tuple(row) for row in look.connection.execute(select(table))), key=repr
        )
        for name, table in look.tables.metadata.tables.items()
    }


def generations(connection: Connection) -> list[tuple[int, str]]:
    columns = select(GENERATIONS.c.number, GENERATIONS.c.state)
    return [tuple(row) for row in connection.execute(columns)]


def silent(height: int, goal: int) -> None:
    """Ignore progress reports."""


class Killed(Exception):
    """Raised to simulate SIGKILL."""


async def test_new_tables_hold_the_same_and_the_old_ones_are_gone(database: Database) -> None:
    town = random_town(1, blocks=130, payments=4, customers=4)
    await database.write(initialize_books, town.genesis)
    await database.write(follow, BlockWriter(), checked(town))
    books = Books(database, town.genesis)
    before = await books.ask(all_rows)
    await rebuild(database, town.genesis, silent, left_s=0)
    assert await books.ask(all_rows) == before
    assert await database.read(generations) == [(2, "current")]
    names = await database.read(lambda connection: inspect(connection).get_table_names())
    assert [name for name in names if name.endswith("_1")] == []


async def test_new_tables_are_made_although_the_replica_lags(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rebuilding, "PAYMENTS", 100)
    town = random_town(1, blocks=130, payments=4, customers=4)
    urls = server.new_database(), server.new_database()
    for url in urls:  # the second database is not updated after this
        database = open_database(url)
        await database.write(initialize_books, town.genesis)
        await database.write(follow, BlockWriter(), checked(town))
        await database.close()
    primary, replica = urls
    database = open_database(primary, replica)
    await rebuild(database, town.genesis, silent, left_s=0)
    assert await database.write(generations) == [(2, "current")]
    await database.close()


async def test_a_follower_goes_on_writing_all_the_while(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rebuilding, "PAYMENTS", 10)
    town = random_town(2, blocks=200, payments=4, customers=4)
    runs, writer, reached = checked(town), BlockWriter(), []
    await database.write(initialize_books, town.genesis)
    await database.write(follow, writer, runs[:1])

    async def follower() -> None:
        for run in runs[1:]:
            await database.write(follow, writer, [run])

    following = asyncio.create_task(follower())
    await rebuild(database, town.genesis, lambda *heights: reached.append(heights), left_s=0)
    await following
    assert reached
    books = Books(database, town.genesis)
    after = await books.ask(all_rows)
    assert len(after["blocks"]) == len(town.blocks) + 1
    await rebuild(database, town.genesis, silent, left_s=0)
    assert await books.ask(all_rows) == after


async def test_killed_at_any_moment_the_next_one_goes_on_and_leaves_nothing_behind(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rebuilding, "PAYMENTS", 100)
    town = random_town(3, blocks=200, payments=4, customers=4)
    await database.write(initialize_books, town.genesis)
    await database.write(follow, BlockWriter(), checked(town))
    books = Books(database, town.genesis)
    before, begun = await books.ask(all_rows), []

    def kill(height: int, goal: int) -> None:
        begun.append(height)
        raise Killed

    for _ in range(2):
        with pytest.raises(Killed):
            await rebuild(database, town.genesis, kill, left_s=0)
        assert await books.ask(all_rows) == before
    assert begun[1] > begun[0] > 0, "the second one began anew"
    await rebuild(database, town.genesis, silent, left_s=0)
    assert await books.ask(all_rows) == before
    assert await database.read(generations) == [(2, "current")]


async def test_tables_of_an_older_release_are_made_anew_and_those_of_a_newer_one_are_left_alone(
    database: Database,
) -> None:
    town = random_town(4, blocks=5, payments=4, customers=4)
    runs, writer = checked(town), BlockWriter()
    await database.write(initialize_books, town.genesis)
    await database.write(follow, writer, runs)

    async def made_by(format_: int) -> None:
        await database.write(lambda connection: connection.execute(update(GENERATIONS).values(format=format_)) and None)  # fmt: skip

    await made_by(FORMAT - 1)
    await database.write(initialize_books, town.genesis)
    town.seal()
    newest = [town.blocks[-1]]
    with pytest.raises(OperationalError, match="an older release"):
        await database.write(writer.write, newest)
    await rebuild_if_outdated(database, town.genesis, silent, left_s=0)
    await database.write(writer.write, newest)
    found = await database.write(generation_state)
    assert found is not None
    assert (found.number, found.format, found.height) == (2, FORMAT, len(town.blocks))

    await made_by(FORMAT + 1)
    town.seal()
    for attempt in (
        database.write(initialize_books, town.genesis),
        database.write(writer.write, [town.blocks[-1]]),
    ):
        with pytest.raises(OperationalError, match="a newer release"):
            await attempt


async def test_a_short_rebuild_reports_the_height_that_it_reached(database: Database) -> None:
    town, reached = random_town(2, blocks=5, payments=2, customers=4), []
    await database.write(initialize_books, town.genesis)
    await database.write(follow, BlockWriter(), checked(town))
    await rebuild(database, town.genesis, lambda *heights: reached.append(heights), left_s=0)
    assert reached == [(len(town.blocks), len(town.blocks))]
