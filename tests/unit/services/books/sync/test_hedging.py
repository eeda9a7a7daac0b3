"""A node that accepts connections but never responds does not stall the books service."""

import asyncio
from dataclasses import dataclass, field

from msgspec import Raw

from tallystick.network.proofs.block_range import GivenRun
from tallystick.network.wire.ids import Height
from tallystick.services.books.sync.node_selection import NodeSelector


@dataclass
class FakeNode:
    name: str
    height: int = 1
    thawed: asyncio.Event = field(default_factory=asyncio.Event)
    asked: list[int] = field(default_factory=list)
    pending: int = 0

    def __post_init__(self) -> None:
        self.thawed.set()

    async def blocks(self, first: int, wait_ms: int) -> GivenRun:
        self.asked.append(first)
        self.pending += 1
        try:
            await self.thawed.wait()
        finally:
            self.pending -= 1
        return GivenRun(Height(max(first, self.height)), Raw(b"\x90"))


async def test_frozen_nodes_are_overtaken_and_then_avoided() -> None:
    a, b, c = FakeNode("a"), FakeNode("b"), FakeNode("c")
    source = NodeSelector([a, b, c], hedge_s=0)
    assert (await source.ask(1, 0)).by.name == "a"
    a.thawed.clear()
    b.thawed.clear()
    assert (await asyncio.wait_for(source.ask(2, 0), 30)).by.name == "c"
    assert (a.pending, b.pending) == (0, 0)
    a.thawed.set()
    assert (await source.ask(3, 0)).by.name == "c"


async def test_a_backlog_is_downloaded_from_one_node_at_a_time() -> None:
    a, b = FakeNode("a", height=1_000), FakeNode("b", height=1_000)
    source = NodeSelector([a, b], hedge_s=0)
    await source.ask(1, 0)
    a.thawed.clear()
    asking = asyncio.create_task(source.ask(100, 0))
    for _ in range(50):
        await asyncio.sleep(0)
    a.thawed.set()
    assert (await asking).by.name == "a"
    assert b.asked == []
