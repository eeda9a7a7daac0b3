"""The follower batches pending and imminent blocks into one database transaction, up to a limit."""

import asyncio

import pytest

from tallystick.services.books.sync import block_follower
from tallystick.services.books.sync.block_follower import FetchedRange, collect_batch
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tests.books.ledgers import ALDER, BIRCH, Town
from tests.books.runs import runs_of

FOR_EVER_S = 3_600.0


def runs(count: int) -> list[FetchedRange]:
    """Return `count` block ranges, each a single block with two payments."""
    town, found = Town(), list[FetchedRange]()
    alice, bob = town.root(ALDER), town.root(BIRCH)
    checker = BlockRangeVerifier(town.genesis, 0, town.ledger.link)
    for _ in range(count):
        town.seal(town.pays(alice, bob, 1), town.pays(bob, alice, 1))
        (data,) = runs_of(town, town.ledger.height)
        found.append(FetchedRange(checker.take(data), "a node", town.ledger.height))
    return found


@pytest.fixture(autouse=True)
def _six_payments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(block_follower, "BATCH_PAYMENTS", 6)


async def test_a_full_transaction_waits_for_no_more_and_leaves_the_rest() -> None:
    waiting, every = asyncio.Queue[FetchedRange](), runs(5)
    for run in every:
        waiting.put_nowait(run)
    assert await collect_batch(waiting, FOR_EVER_S) == every[:3]
    assert await collect_batch(waiting, 0) == every[3:]


async def test_what_comes_while_others_are_awaited_joins_them() -> None:
    waiting, every = asyncio.Queue[FetchedRange](), runs(3)
    gathering = asyncio.create_task(collect_batch(waiting, FOR_EVER_S))
    for run in every:
        await asyncio.sleep(0)
        waiting.put_nowait(run)
    assert await gathering == every


async def test_after_a_quiet_time_a_block_is_written_as_soon_as_it_comes() -> None:
    waiting, (only,) = asyncio.Queue[FetchedRange](), runs(1)
    gathering = asyncio.create_task(collect_batch(waiting, 0))
    for _ in range(10):
        await asyncio.sleep(0)
    waiting.put_nowait(only)
    assert await gathering == [only]
