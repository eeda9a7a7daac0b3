"""A node that accepts connections but never responds does not stall the books service."""

import asyncio
from dataclasses import dataclass, field

from msgspec import Raw

from localnet.waiting import TIMEOUT_S
from tallystick.network.proofs.block_range import BlockRangeResponse
from tallystick.network.wire.ids import Height
from tallystick.services.books.sync.node_selection import NodeSelector


@dataclass
class FakeNode:
    name: str
    height: int = 1
    responsive: asyncio.Event = field(default_factory=asyncio.Event)
    asked: list[int] = field(default_factory=list)
    pending: int = 0

    def __post_init__(self) -> None:
        self.responsive.set()

    async def blocks(self, first: int, wait_ms: int) -> BlockRangeResponse:
        self.asked.append(first)
        self.pending += 1
        try:
            await self.responsive.wait()
        finally:
            self.pending -= 1
        return BlockRangeResponse(Height(max(first, self.height)), Raw(b"\x90"))


async def test_requests_to_unresponsive_nodes_are_hedged_and_nodes_are_then_avoided() -> None:
    a, b, c = FakeNode("a"), FakeNode("b"), FakeNode("c")
    selector = NodeSelector([a, b, c], hedge_s=0)
    assert (await selector.fetch_blocks(1, 0)).sender.name == "a"
    a.responsive.clear()
    b.responsive.clear()
    assert (await asyncio.wait_for(selector.fetch_blocks(2, 0), TIMEOUT_S)).sender.name == "c"
    assert (a.pending, b.pending) == (0, 0)
    a.responsive.set()
    assert (await selector.fetch_blocks(3, 0)).sender.name == "c"


async def test_backlog_is_fetched_without_hedging() -> None:
    a, b = FakeNode("a", height=1_000), FakeNode("b", height=1_000)
    selector = NodeSelector([a, b], hedge_s=0)
    await selector.fetch_blocks(1, 0)
    a.responsive.clear()
    task = asyncio.create_task(selector.fetch_blocks(100, 0))
    for _ in range(50):
        await asyncio.sleep(0)
    a.responsive.set()
    assert (await task).sender.name == "a"
    assert b.asked == []


async def test_selector_is_cut_off_while_no_node_responds() -> None:
    node, now_s = FakeNode("a"), 0.0
    node.responsive.clear()
    selector = NodeSelector([node], lambda: now_s)
    request = asyncio.create_task(selector.fetch_blocks(1, 0))
    await asyncio.sleep(0)
    assert not selector.is_cut_off()
    now_s = 4.0
    assert selector.is_cut_off()
    node.responsive.set()
    await request
    assert not selector.is_cut_off()
