"""The block follower makes progress with any honest node and loses nothing to dishonest ones."""

import asyncio

import pytest
from msgspec import Raw
from msgspec.structs import replace
from sqlalchemy import func, select

from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRangeResponse
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.sync import block_ranges
from tallystick.services.books.sync import node_selection
from tallystick.services.books.sync.alerts import BooksAlertKind, list_open_alerts_of_kind
from tallystick.services.books.sync.block_follower import BlockFollower
from tallystick.services.books.sync.node_client import NodeRequestError
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.books.sync.progress import read_follower_progress
from tallystick.services.database.blocks.block_ranges import load_blocks_from
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.tables.permanent import RECORDS
from tallystick.services.sql.connections import Database
from tests.books.ledgers import ALDER, FakeLedger, build_random_ledger, make_test_genesis
from tests.unit.services.books.sync.followers import (
    HonestNode,
    assert_all_blocks_stored,
    read_height,
    running_follower,
    wait_for_alert,
    wait_for_height,
)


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
        body = next(block.bodies[0] for block in self.fake_ledger.blocks if block.bodies)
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


async def test_follower_catches_up_then_tracks_new_blocks(database: Database) -> None:
    fake_ledger = build_random_ledger(1, blocks=70, payments=3, customer_count=3)
    async with running_follower(database, fake_ledger, [HonestNode(fake_ledger)]):
        await wait_for_height(database, fake_ledger.ledger.height)
        for _ in range(3):
            fake_ledger.open(ALDER)
            await wait_for_height(database, fake_ledger.ledger.height)
    await assert_all_blocks_stored(database, fake_ledger)
    status = await database.read(read_follower_progress)
    assert status is not None
    assert (status.node, status.node_height) == ("honest", fake_ledger.ledger.height)
    assert status.payments == sum(len(block.bodies) for block in fake_ledger.blocks)


@pytest.mark.parametrize("kind", [SilentNode, RolledBackNode, TamperingNode, SkippingNode])
async def test_follower_progresses_despite_one_bad_node(
    database: Database, kind: type[HonestNode]
) -> None:
    fake_ledger = build_random_ledger(2, blocks=4, payments=3, customer_count=2)
    bad_ledger = FakeLedger() if kind is RolledBackNode else fake_ledger
    bad_node, good_node = kind(bad_ledger, "bad"), HonestNode(fake_ledger)
    async with running_follower(database, fake_ledger, [bad_node, good_node]):
        await wait_for_height(database, fake_ledger.ledger.height)
    assert bad_node.asked
    await assert_all_blocks_stored(database, fake_ledger)


class NodeWithoutFindings(HonestNode):
    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        response = await super().blocks(first, wait_ms)
        block_range = BLOCK_RUN.decode(bytes(response.run))
        blocks = tuple(replace(block, findings=()) for block in block_range.blocks)
        return replace(response, run=Raw(BLOCK_RUN.encode(replace(block_range, blocks=blocks))))


@pytest.mark.parametrize("other_kind", [HonestNode, NodeWithoutFindings])
async def test_blocks_without_findings_are_accepted_only_if_no_node_has_them(
    database: Database, monkeypatch: pytest.MonkeyPatch, other_kind: type[HonestNode]
) -> None:
    monkeypatch.setattr(node_selection, "UNCONFIRMED_BACKOFF_S", 0)
    fake_ledger = FakeLedger()
    payer, payee = fake_ledger.open(ALDER), fake_ledger.open(ALDER)
    fake_ledger.seal(fake_ledger.make_issue(payer, 10_00))
    fake_ledger.seal(fake_ledger.make_transfer(payer, payee, 1_00))
    assert fake_ledger.blocks[-1].findings
    nodes = [NodeWithoutFindings(fake_ledger, "first"), other_kind(fake_ledger, "second")]
    async with running_follower(database, fake_ledger, nodes):
        await wait_for_height(database, fake_ledger.ledger.height)
    assert nodes[1].asked[0] == 1
    (stored,) = await database.read(load_blocks_from, fake_ledger.ledger.height)
    assert stored.findings == (fake_ledger.blocks[-1].findings if other_kind is HonestNode else ())


async def test_slow_node_is_replaced_whatever_height_it_reports(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(block_ranges, "RANGE_BLOCKS_MAX", 1)
    fake_ledger = build_random_ledger(2, blocks=4, payments=3, customer_count=2)
    clock_s = [0.0]

    class SlowNode(HonestNode):
        async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
            clock_s[0] += 19
            return replace(await super().blocks(first, wait_ms), height=2**40)

    slow_node = SlowNode(fake_ledger, "slow")
    await database.write(initialize_books, fake_ledger.genesis)
    selector = NodeSelector([slow_node, HonestNode(fake_ledger)], lambda: clock_s[0])
    follower = BlockFollower(
        fake_ledger.genesis, selector, database, lambda: fake_ledger.now_ms + 60_000
    )
    task = asyncio.create_task(follower.run())
    await wait_for_height(database, fake_ledger.ledger.height)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert slow_node.asked == [1]


async def test_node_of_other_network_is_skipped(database: Database) -> None:
    other, fake_ledger = FakeLedger(replace(make_test_genesis(), name="another town")), FakeLedger()
    for network in (other, fake_ledger):
        network.seal()
    async with running_follower(
        database, fake_ledger, [HonestNode(other, "other"), HonestNode(fake_ledger)]
    ):
        await wait_for_height(database, 1)
    await assert_all_blocks_stored(database, fake_ledger)


async def test_pruned_history_raises_alert_until_available(
    database: Database,
) -> None:
    fake_ledger = build_random_ledger(2, blocks=4, payments=3, customer_count=2)
    node = PrunedNode(fake_ledger, "bank-a")
    async with running_follower(database, fake_ledger, [node]):
        message = await wait_for_alert(database, BooksAlertKind.HISTORY_GONE)
        assert "no node still has block 1" in message
        assert "bank-a from block 5" in message
        node.has_full_history = True
        await wait_for_height(database, fake_ledger.ledger.height)
        assert await database.read(list_open_alerts_of_kind, BooksAlertKind.HISTORY_GONE) == {}
    await assert_all_blocks_stored(database, fake_ledger)


async def test_fork_stops_follower_and_stores_both_blocks(
    database: Database,
) -> None:
    main_chain, fork = FakeLedger(), FakeLedger()
    main_chain.seal(main_chain.make_open_account(ALDER, 500))
    fork_height = main_chain.ledger.height
    async with running_follower(database, main_chain, [HonestNode(main_chain)]):
        await wait_for_height(database, fork_height)
    for _ in range(3):
        fork.seal()
    for _ in range(2):  # also after a restart
        async with running_follower(database, main_chain, [HonestNode(fork, "bank-b")]):
            message = await wait_for_alert(database, BooksAlertKind.TWO_BLOCKS)
            assert f"two blocks at height {fork_height}" in message
            assert "bank-b" in message
    assert await database.read(read_height) == fork_height
    await assert_all_blocks_stored(database, main_chain)
    count = await database.read(
        lambda connection: connection.scalar(select(func.count()).select_from(RECORDS))
    )
    assert count == 2


async def test_two_followers_write_each_block_once(database: Database) -> None:
    fake_ledger = build_random_ledger(3, blocks=20, payments=3, customer_count=3)
    async with (
        running_follower(database, fake_ledger, [HonestNode(fake_ledger)]),
        running_follower(database, fake_ledger, [HonestNode(fake_ledger)]),
    ):
        await wait_for_height(database, fake_ledger.ledger.height)
        fake_ledger.seal()
        await wait_for_height(database, fake_ledger.ledger.height)
    await assert_all_blocks_stored(database, fake_ledger)
