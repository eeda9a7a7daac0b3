"""Starts books on a network that has pruned its first blocks."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.sync.node_history import NodeHistory
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.database.blocks.block_ranges import store_ranges
from tests.books.base_states import PrunedNetwork, record_scenario
from tests.books.page_client import PagesHarness


class EmptyBooks(PagesHarness):
    def index_new_blocks(self) -> None:
        """Leave indexing to the test's follower."""


@contextmanager
def start_books(
    folder: Path, height: int, bank: int | None = None, before: int = 0, url: str = ""
) -> Iterator[tuple[PagesHarness, PrunedNetwork]]:
    """Start books that have at least `before` blocks when the nodes prune up to `height`."""
    banks = (str(bank),) if bank else ()
    with EmptyBooks(folder, record_scenario()[0].fake_ledger, url=url, banks=banks) as books:
        if before:
            books.run(index_first_blocks(PrunedNetwork(books.books, 1, bank), before))
        network = PrunedNetwork(books.books, height, bank)
        books.run(network.follow())
        yield books, network


async def index_first_blocks(network: PrunedNetwork, last: int) -> None:
    selector, database = NodeSelector(network.nodes), network.books.database
    history = NodeHistory(network.books.genesis, selector, network._create_feed(selector))
    await history.source.prepare(database)
    ranges = await history.fetch_ranges(1, last, ())
    blocks = [block for block_range in ranges for block in block_range.blocks][:last]
    await database.write(BlockWriter().write, blocks)
    await database.write(store_ranges, ranges)
    await database.write(history.source.store_supplementary_data, ranges)


def shorten_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tallystick.node.core.sync.block_ranges.RANGE_BLOCKS_MAX", 4)
    monkeypatch.setattr("tallystick.node.core.sync.feed_builder.PAGE_BLOCKS", 4)


def get_height(name: str) -> int:
    return record_scenario()[0].places[name].height
