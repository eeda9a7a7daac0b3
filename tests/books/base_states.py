"""Fake nodes that have pruned their old blocks and serve base states."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cache
from unittest.mock import patch

import msgspec

from localnet.waiting import wait_until_async
from tallystick.network.proofs.base_state import HEIGHT_KEY, BaseStateBuilder, build_base_statement
from tallystick.network.proofs.block_range import BlockRangeResponse
from tallystick.network.proofs.trust import Trust
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api.base_state import STATE_TABLES, convert_state_rows
from tallystick.services.books.index.base_store import store_base
from tallystick.services.books.index.projection.base_state import CertifiedBase
from tallystick.services.books.sync.block_follower import BlockFollower
from tallystick.services.books.sync.feed_source import BankFeed
from tallystick.services.books.sync.gap_filler import GapFiller
from tallystick.services.books.sync.node_history import NodeHistory
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.database.read_snapshot import Books
from tests.books.block_ranges import build_range_response
from tests.books.feeds import FeedNetwork
from tests.books.ledgers import FakeLedger
from tests.books.queues import QueueScenario
from tests.books.shards import shared_mixed_scenario

Rows = list[tuple[bytes, bytes, bytes]]


@cache
def record_scenario() -> tuple[QueueScenario, dict[int, Rows]]:
    """Return the mixed scenario, and the state's rows after each of its blocks."""
    states, seal = {}, FakeLedger._seal_at

    def seal_and_record(network: FakeLedger, time_ms: int, transactions: tuple[bytes, ...]):
        outcomes = seal(network, time_ms, transactions)
        rows = (row for table in STATE_TABLES for row in network.ledger.store.scan(table))
        states[network.ledger.height] = list(convert_state_rows(rows))
        return outcomes

    with patch.object(FakeLedger, "_seal_at", seal_and_record):
        return shared_mixed_scenario.__wrapped__(), states


def skip_to_base_state(harness) -> None:
    """Move a harness's books to the ledger's state, which leaves the unindexed blocks as a gap."""
    ledger, builder = harness.fake_ledger.ledger, BaseStateBuilder(None)
    rows = (row for table in STATE_TABLES for row in ledger.store.scan(table))
    for key, value, _ in convert_state_rows(rows):
        if key != HEIGHT_KEY:
            builder.add(key, value)
    block = harness.skip_new_blocks()
    base = CertifiedBase(block.header, block.result, builder.build())
    assert harness.run(harness.database.write(store_base, base, ()))


@dataclass
class PrunedNode:
    """Serves what `source` does, from block `first` on."""

    source: Callable
    name: str
    first: int

    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        if first < self.first:
            raise Refused(RejectReason.BELOW_SNAPSHOT)
        return await self.source(first, wait_ms)


@dataclass
class PrunedNetwork:
    """The scenario's nodes, which have the state at `height` and the blocks from there on."""

    books: Books
    height: int
    bank: int | None = None
    """The bank whose feed the books follow."""
    lies: dict[str, Callable[[Rows], Rows]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        scenario, self.states = record_scenario()
        self.fake_ledger = scenario.fake_ledger
        self.feeds = FeedNetwork(self.fake_ledger.ledger, self.bank or 0)
        self.names = self.feeds.names
        self.nodes = [
            PrunedNode(validator.blocks if self.bank else self._serve, validator.name, self.height)
            for validator in self.feeds.validators
        ]

    def restore_archives(self, first: int) -> None:
        for node in self.nodes:
            node.first = first

    async def fetch_height(self) -> int:
        return self.height - 2  # the first of `LEAD_BLOCKS`

    async def fetch_base_state(self, name: str, height: int | None = None) -> list[bytes]:
        rows = self.lies.get(name, list)(self.states[self.height])
        if self.bank is None:
            return [msgspec.msgpack.encode(rows)]
        builder, ledger = BaseStateBuilder(self.bank), self.fake_ledger.ledger
        for key, value, _ in rows:
            if key != HEIGHT_KEY:
                builder.add(key, value)
        state = msgspec.msgpack.encode(builder.build())
        statement = build_base_statement(ledger.chain, 0, self.bank, self.height, state)
        signer = self.feeds.validators[self.names.index(name)].signer
        return [state, msgspec.msgpack.encode(signer.sign_statement(statement))]

    async def update_trust(self, trust: Trust, epoch: int | None) -> None:
        await self.feeds.update_trust(trust, epoch)

    def create_filler(self, other_nodes: Sequence = ()) -> GapFiller:
        selector = NodeSelector(other_nodes or self.nodes)
        history = NodeHistory(self.books.genesis, selector, self._create_feed(selector))
        return GapFiller(self.books, history, self.bank)

    async def follow(self) -> None:
        """Run a follower until the books have the last block."""
        selector, books = NodeSelector(self.nodes), self.books
        follower = BlockFollower(
            books.genesis,
            selector,
            books.database,
            range_source=self._create_feed(selector),
            skip_gap=lambda: self.create_filler().continue_from_base(self),
        )
        task = asyncio.create_task(follower.run())
        try:

            async def has_caught_up():
                return task.done() or not await self._is_behind()

            await wait_until_async(has_caught_up)
            assert not task.done(), task.result()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def _is_behind(self) -> bool:
        height = await self.books.run_query_on_any_schema(lambda snapshot: snapshot.as_of.height)
        return height < self.fake_ledger.ledger.height

    def _create_feed(self, selector: NodeSelector) -> BankFeed | None:
        if self.bank is None:
            return None
        return BankFeed(self.books.genesis, self.bank, self.feeds, selector, self.books.database)

    async def _serve(self, first: int, wait_ms: int) -> BlockRangeResponse:
        if first > self.fake_ledger.ledger.height:
            await asyncio.sleep(0.01)
        return build_range_response(self.fake_ledger, first)
