"""The block follower makes progress with any honest node and loses nothing to dishonest ones."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
from msgspec.structs import replace
from sqlalchemy import Connection, func, select

from tallystick.network.proofs.block_range import BlockRangeResponse
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.database.tables import GENERATIONS, RECORDS, define_generation_tables
from tallystick.services.books.index.block_store.block_ranges import load_blocks_from
from tallystick.services.books.index.projection.table_generations import initialize_books
from tallystick.services.books.sync.alerts import BooksAlertKind, list_open_alerts_of_kind
from tallystick.services.books.sync.block_follower import BlockFollower
from tallystick.services.books.sync.node_client import NodeRequestError
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.books.sync.progress import read_follower_progress
from tallystick.services.db.connections import Database
from tests.books.ledgers import ALDER, FakeLedger, build_random_ledger, make_test_genesis
from tests.books.runs import build_range_response

TIMEOUT_S = 60.0
"""A generous timeout. No step should take a tenth of it."""


@dataclass
class HonestNode:
    """A fake node that serves the test ledger's blocks faithfully."""

    town: FakeLedger
    name: str = "honest"
    asked: list[int] = field(default_factory=list)

    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        self.asked.append(first)
        while wait_ms and self.town.ledger.height < first:
            await asyncio.sleep(0.01)
        return build_range_response(self.town, first)


class SilentNode(HonestNode):
    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        self.asked.append(first)
        raise NodeRequestError("nobody is there")


class RolledBackNode(HonestNode):
    """A rolled-back node that responds immediately because it will not have new blocks soon."""

    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        return await super().blocks(first, 0)


class TamperingNode(HonestNode):
    """A node that alters one byte of a transaction."""

    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        genuine = await super().blocks(first, wait_ms)
        body = next(block.bodies[0] for block in self.town.blocks if block.bodies)
        tampered = body[:-1] + bytes([body[-1] ^ 1])
        return BlockRangeResponse(
            genuine.height, type(genuine.run)(bytes(genuine.run).replace(body, tampered))
        )


class SkippingNode(HonestNode):
    """A node that skips a block."""

    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        return await super().blocks(first + 1, wait_ms)


class PrunedNode(HonestNode):
    """A node whose first blocks are pruned until `whole` is set."""

    has_full_history = False

    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        if first < 5 and not self.has_full_history:
            raise Refused(RejectReason.BELOW_SNAPSHOT, "gone", whole_from=5)
        return await super().blocks(first, wait_ms)


@asynccontextmanager
async def running_follower(
    database: Database, town: FakeLedger, nodes: Sequence[HonestNode]
) -> AsyncIterator[None]:
    await database.write(initialize_books, town.genesis)
    follower = BlockFollower(town.genesis, NodeSelector(nodes), database)
    task = asyncio.create_task(follower.run())
    try:
        yield
        assert not task.done()
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def read_height(connection: Connection) -> int:
    return connection.scalar(select(GENERATIONS.c.height)) or 0


async def wait_for_height(database: Database, target_height: int) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while await database.read(read_height) < target_height:
            await asyncio.sleep(0.01)


async def wait_for_alert(database: Database, kind: BooksAlertKind) -> str:
    async with asyncio.timeout(TIMEOUT_S):
        while not (alerts := await database.read(list_open_alerts_of_kind, kind)):
            await asyncio.sleep(0.01)
    return next(iter(alerts.values()))


def read_positions(connection: Connection) -> list[int]:
    return list(connection.scalars(select(define_generation_tables(1).payments.c.position)))


async def assert_all_blocks_stored(database: Database, town: FakeLedger) -> None:
    """Assert that every block of the test ledger is stored exactly once, as rows and as a
    record.
    """
    stored = []
    while blocks := await database.read(load_blocks_from, len(stored) + 1):
        stored += blocks
    assert stored == town.blocks
    positions = await database.read(read_positions)
    expected_count = sum(len(block.bodies) for block in town.blocks)
    assert len(set(positions)) == len(positions) == expected_count


async def test_follower_catches_up_then_tracks_new_blocks(database: Database) -> None:
    town = build_random_ledger(1, blocks=70, payments=3, customer_count=3)
    async with running_follower(database, town, [HonestNode(town)]):
        await wait_for_height(database, town.ledger.height)
        for _ in range(3):
            town.open(ALDER)
            await wait_for_height(database, town.ledger.height)
    await assert_all_blocks_stored(database, town)
    status = await database.read(read_follower_progress)
    assert status is not None
    assert (status.node, status.node_height) == ("honest", town.ledger.height)
    assert status.payments == sum(len(block.bodies) for block in town.blocks)


@pytest.mark.parametrize("kind", [SilentNode, RolledBackNode, TamperingNode, SkippingNode])
async def test_follower_progresses_despite_one_bad_node(
    database: Database, kind: type[HonestNode]
) -> None:
    town = build_random_ledger(2, blocks=4, payments=3, customer_count=2)
    bad_ledger = FakeLedger() if kind is RolledBackNode else town
    bad_node, good_node = kind(bad_ledger, "bad"), HonestNode(town)
    async with running_follower(database, town, [bad_node, good_node]):
        await wait_for_height(database, town.ledger.height)
    assert bad_node.asked
    await assert_all_blocks_stored(database, town)


async def test_node_of_other_network_is_skipped(database: Database) -> None:
    other, town = FakeLedger(replace(make_test_genesis(), name="another town")), FakeLedger()
    for network in (other, town):
        network.seal()
    async with running_follower(database, town, [HonestNode(other, "other"), HonestNode(town)]):
        await wait_for_height(database, 1)
    await assert_all_blocks_stored(database, town)


async def test_pruned_history_raises_alert_until_available(
    database: Database,
) -> None:
    town = build_random_ledger(2, blocks=4, payments=3, customer_count=2)
    node = PrunedNode(town, "bank-a")
    async with running_follower(database, town, [node]):
        message = await wait_for_alert(database, BooksAlertKind.HISTORY_GONE)
        assert "no node still has block 1" in message
        assert "bank-a from block 5" in message
        node.has_full_history = True
        await wait_for_height(database, town.ledger.height)
        assert await database.read(list_open_alerts_of_kind, BooksAlertKind.HISTORY_GONE) == {}
    await assert_all_blocks_stored(database, town)


async def test_fork_stops_follower_and_stores_both_blocks(
    database: Database,
) -> None:
    main_chain, fork = FakeLedger(), FakeLedger()
    main_chain.seal(main_chain.make_open_account(ALDER, 500))
    async with running_follower(database, main_chain, [HonestNode(main_chain)]):
        await wait_for_height(database, 1)
    for _ in range(3):
        fork.seal()
    for _ in range(2):  # also after a restart
        async with running_follower(database, main_chain, [HonestNode(fork, "bank-b")]):
            message = await wait_for_alert(database, BooksAlertKind.TWO_BLOCKS)
            assert "two blocks at height 1" in message
            assert "bank-b" in message
    assert await database.read(read_height) == 1
    await assert_all_blocks_stored(database, main_chain)
    count = await database.read(
        lambda connection: connection.scalar(select(func.count()).select_from(RECORDS))
    )
    assert count == 2


async def test_two_followers_write_each_block_once(database: Database) -> None:
    town = build_random_ledger(3, blocks=20, payments=3, customer_count=3)
    async with (
        running_follower(database, town, [HonestNode(town)]),
        running_follower(database, town, [HonestNode(town)]),
    ):
        await wait_for_height(database, town.ledger.height)
        town.seal()
        await wait_for_height(database, town.ledger.height)
    await assert_all_blocks_stored(database, town)
