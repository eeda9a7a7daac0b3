"""The block follower makes progress with any honest node and loses nothing to dishonest ones."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
from msgspec.structs import replace
from sqlalchemy import Connection, func, select

from tallystick.network.proofs.block_range import GivenRun
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.block_store.block_ranges import blocks_from
from tallystick.services.books.database import Database
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.sync.alerts import BooksAlertKind, open_alerts_of_kind
from tallystick.services.books.sync.block_follower import BlockFollower
from tallystick.services.books.sync.node_client import NoAnswer
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.books.sync.progress import progress
from tallystick.services.books.tables import GENERATIONS, RECORDS, tables_of
from tests.books.ledgers import ALDER, Town, random_town, town_genesis
from tests.books.runs import given

SOON_S = 60.0
"""A generous timeout. No step should take a tenth of it."""


@dataclass
class Honest:
    """A fake node that serves the test ledger's blocks faithfully."""

    town: Town
    name: str = "honest"
    asked: list[int] = field(default_factory=list)

    async def blocks(self, first: int, wait_ms: int) -> GivenRun:
        self.asked.append(first)
        while wait_ms and self.town.ledger.height < first:
            await asyncio.sleep(0.01)
        return given(self.town, first)


class Silent(Honest):
    async def blocks(self, first: int, wait_ms: int) -> GivenRun:
        self.asked.append(first)
        raise NoAnswer("nobody is there")


class SetBack(Honest):
    """A rolled-back node that responds immediately because it will not have new blocks soon."""

    async def blocks(self, first: int, wait_ms: int) -> GivenRun:
        return await super().blocks(first, 0)


class Changing(Honest):
    """A node that alters one byte of a transaction."""

    async def blocks(self, first: int, wait_ms: int) -> GivenRun:
        true = await super().blocks(first, wait_ms)
        body = next(block.bodies[0] for block in self.town.blocks if block.bodies)
        changed = body[:-1] + bytes([body[-1] ^ 1])
        return GivenRun(true.height, type(true.run)(bytes(true.run).replace(body, changed)))


class Skipping(Honest):
    """A node that skips a block."""

    async def blocks(self, first: int, wait_ms: int) -> GivenRun:
        return await super().blocks(first + 1, wait_ms)


class Pruned(Honest):
    """A node whose first blocks are pruned until `whole` is set."""

    whole = False

    async def blocks(self, first: int, wait_ms: int) -> GivenRun:
        if first < 5 and not self.whole:
            raise Refused(RejectReason.BELOW_SNAPSHOT, "gone", whole_from=5)
        return await super().blocks(first, wait_ms)


@asynccontextmanager
async def following(database: Database, town: Town, nodes: Sequence[Honest]) -> AsyncIterator[None]:
    await database.write(initialize_books, town.genesis)
    follower = BlockFollower(town.genesis, NodeSelector(nodes), database)
    task = asyncio.create_task(follower.run())
    try:
        yield
        assert not task.done()
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def height(connection: Connection) -> int:
    return connection.scalar(select(GENERATIONS.c.height)) or 0


async def reach(database: Database, wanted: int) -> None:
    async with asyncio.timeout(SOON_S):
        while await database.read(height) < wanted:
            await asyncio.sleep(0.01)


async def alarm(database: Database, kind: BooksAlertKind) -> str:
    async with asyncio.timeout(SOON_S):
        while not (found := await database.read(open_alerts_of_kind, kind)):
            await asyncio.sleep(0.01)
    return next(iter(found.values()))


def places(connection: Connection) -> list[int]:
    return list(connection.scalars(select(tables_of(1).payments.c.position)))


async def check_whole(database: Database, town: Town) -> None:
    """Assert that every block of the test ledger is stored exactly once, as rows and as a
    record.
    """
    kept = []
    while blocks := await database.read(blocks_from, len(kept) + 1):
        kept += blocks
    assert kept == town.blocks
    found = await database.read(places)
    wanted = sum(len(block.bodies) for block in town.blocks)
    assert len(set(found)) == len(found) == wanted


async def test_the_books_come_level_and_then_follow_block_by_block(database: Database) -> None:
    town = random_town(1, blocks=70, payments=3, customers=3)
    async with following(database, town, [Honest(town)]):
        await reach(database, town.ledger.height)
        for _ in range(3):
            town.open(ALDER)
            await reach(database, town.ledger.height)
    await check_whole(database, town)
    found = await database.read(progress)
    assert found is not None
    assert (found.node, found.node_height) == ("honest", town.ledger.height)
    assert found.payments == sum(len(block.bodies) for block in town.blocks)


@pytest.mark.parametrize("kind", [Silent, SetBack, Changing, Skipping])
async def test_one_bad_node_costs_nothing_but_a_question(
    database: Database, kind: type[Honest]
) -> None:
    town = random_town(2, blocks=4, payments=3, customers=2)
    other = Town() if kind is SetBack else town
    bad, good = kind(other, "bad"), Honest(town)
    async with following(database, town, [bad, good]):
        await reach(database, town.ledger.height)
    assert bad.asked
    await check_whole(database, town)


async def test_a_node_of_another_network_is_passed_over(database: Database) -> None:
    other, town = Town(replace(town_genesis(), name="another town")), Town()
    for each in (other, town):
        each.seal()
    async with following(database, town, [Honest(other, "other"), Honest(town)]):
        await reach(database, 1)
    await check_whole(database, town)


async def test_history_that_nobody_has_is_an_alarm_until_somebody_has_it(
    database: Database,
) -> None:
    town = random_town(2, blocks=4, payments=3, customers=2)
    node = Pruned(town, "bank-a")
    async with following(database, town, [node]):
        sentence = await alarm(database, BooksAlertKind.HISTORY_GONE)
        assert "no node still has block 1" in sentence
        assert "bank-a from block 5" in sentence
        node.whole = True
        await reach(database, town.ledger.height)
        assert await database.read(open_alerts_of_kind, BooksAlertKind.HISTORY_GONE) == {}
    await check_whole(database, town)


async def test_two_certified_blocks_at_one_height_stop_the_books_and_both_are_kept(
    database: Database,
) -> None:
    ours, theirs = Town(), Town()
    ours.seal(ours.opens(ALDER, 500))
    async with following(database, ours, [Honest(ours)]):
        await reach(database, 1)
    for _ in range(3):
        theirs.seal()
    for _ in range(2):  # also after a restart
        async with following(database, ours, [Honest(theirs, "bank-b")]):
            sentence = await alarm(database, BooksAlertKind.TWO_BLOCKS)
            assert "two blocks at height 1" in sentence
            assert "bank-b" in sentence
    assert await database.read(height) == 1
    await check_whole(database, ours)
    count = await database.read(
        lambda connection: connection.scalar(select(func.count()).select_from(RECORDS))
    )
    assert count == 2


async def test_two_followers_of_one_database_write_every_block_once(database: Database) -> None:
    town = random_town(3, blocks=20, payments=3, customers=3)
    async with following(database, town, [Honest(town)]), following(database, town, [Honest(town)]):
        await reach(database, town.ledger.height)
        town.seal()
        await reach(database, town.ledger.height)
    await check_whole(database, town)
