"""Runs a block follower against fake nodes, and checks what it stores."""

import asyncio
import math
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import cache

from sqlalchemy import Connection, select

from localnet.waiting import wait_until_async
from tallystick.network.proofs.block_range import BlockRangeResponse
from tallystick.node.core.replica import Replica
from tallystick.services.books.sync.alerts import BooksAlertKind, list_open_alerts_of_kind
from tallystick.services.books.sync.block_follower import BlockFollower
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.database.blocks.block_ranges import load_blocks_from
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import GENERATIONS
from tallystick.services.sql.connections import Database
from tests.books.block_ranges import build_range_response
from tests.books.ledgers import FakeLedger
from tests.unit.node.core.epoch_network import EpochNetwork, settle_transaction


@dataclass
class HonestNode:
    """A fake node that serves the test ledger's blocks faithfully."""

    fake_ledger: FakeLedger
    name: str = "honest"
    asked: list[int] = field(default_factory=list)

    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        self.asked.append(first)
        if wait_ms:
            await wait_until_async(
                lambda: self.fake_ledger.ledger.height >= first, timeout_s=math.inf
            )
        return build_range_response(self.fake_ledger, first)


@asynccontextmanager
async def running_follower(
    database: Database, fake_ledger: FakeLedger, nodes: Sequence[HonestNode]
) -> AsyncIterator[None]:
    await database.write(initialize_books, fake_ledger.genesis)
    follower = BlockFollower(fake_ledger.genesis, NodeSelector(nodes), database)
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
    async def has_height():
        return await database.read(read_height) >= target_height

    await wait_until_async(has_height)


async def wait_for_alert(database: Database, kind: BooksAlertKind) -> str:
    alerts = await wait_until_async(lambda: database.read(list_open_alerts_of_kind, kind))
    return next(iter(alerts.values()))


def read_positions(connection: Connection) -> list[int]:
    return list(connection.scalars(select(define_generation_tables(1).payments.c.position)))


async def assert_all_blocks_stored(database: Database, fake_ledger: FakeLedger) -> None:
    """Assert that every block of the test ledger is stored exactly once, as rows and as a
    record.
    """
    stored = []
    while blocks := await database.read(load_blocks_from, len(stored) + 1):
        stored += blocks
    assert stored == fake_ledger.blocks
    positions = await database.read(read_positions)
    expected_count = sum(len(block.bodies) for block in fake_ledger.blocks)
    assert len(set(positions)) == len(positions) == expected_count


@cache
def replica_with_two_changes() -> Replica:
    """Return a replica of a network that replaced a validator with its spare and then added
    another.
    """
    network = EpochNetwork(real_keys=True)
    for raw in (
        network.issue(),
        network.build_spare_activation(),
        network.issue(),
        network.change(joining=(8,)),
        network.issue(),
    ):
        settle_transaction(network, 0, raw)
        network.advance_time(500)
    core = network.get_replica(0)
    assert core.ledger.members.epoch == 2
    return core
