"""The follower batches pending and imminent blocks into one database transaction, up to a limit."""

import asyncio
from dataclasses import replace

import pytest

from tallystick.network.wire.transactions import Attest
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.services.books.sync import block_follower
from tallystick.services.books.sync.block_follower import FetchedRange, collect_batch
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tests.books.block_ranges import iter_encoded_ranges
from tests.books.ledgers import ALDER, BIRCH, FakeLedger

LONG_TIMEOUT_S = 3_600.0


def build_ranges(count: int) -> list[FetchedRange]:
    """Return `count` block ranges, each a single block with two payments."""
    fake_ledger, ranges = FakeLedger(), list[FetchedRange]()
    alice, bob = fake_ledger.get_root_holder(ALDER), fake_ledger.get_root_holder(BIRCH)
    verifier = BlockRangeVerifier(fake_ledger.genesis, 0, fake_ledger.blocks[0].header.parent_link)
    verifier.verify_next_range(next(iter_encoded_ranges(fake_ledger)))
    for _ in range(count):
        fake_ledger.seal(
            fake_ledger.make_transfer(alice, bob, 1), fake_ledger.make_transfer(bob, alice, 1)
        )
        (data,) = iter_encoded_ranges(fake_ledger, fake_ledger.ledger.height)
        ranges.append(
            FetchedRange(verifier.verify_next_range(data), "a node", fake_ledger.ledger.height)
        )
    return ranges


@pytest.fixture(autouse=True)
def _limit_batch_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(block_follower, "BATCH_PAYMENTS", 6)


async def test_full_batch_returns_immediately() -> None:
    queue, ranges = asyncio.Queue[FetchedRange](), build_ranges(5)
    for fetched in ranges:
        queue.put_nowait(fetched)
    assert await collect_batch(queue, LONG_TIMEOUT_S) == ranges[:3]
    assert await collect_batch(queue, 0) == ranges[3:]


async def test_ranges_arriving_during_wait_join_batch() -> None:
    queue, ranges = asyncio.Queue[FetchedRange](), build_ranges(3)
    task = asyncio.create_task(collect_batch(queue, LONG_TIMEOUT_S))
    for fetched in ranges:
        await asyncio.sleep(0)
        queue.put_nowait(fetched)
    assert await task == ranges


async def test_first_range_after_idle_is_returned_immediately() -> None:
    queue, (fetched,) = asyncio.Queue[FetchedRange](), build_ranges(1)
    task = asyncio.create_task(collect_batch(queue, 0))
    for _ in range(10):
        await asyncio.sleep(0)
    queue.put_nowait(fetched)
    assert await task == [fetched]


@pytest.mark.parametrize(
    ("outcome_count", "wait_s", "range_count"),
    [(1, LONG_TIMEOUT_S, 2), (2, LONG_TIMEOUT_S, 1), (1, 0, 1)],
    ids=["payment follows", "block also ends a pending payment", "payment is late"],
)
async def test_attestation_waits_for_its_payment(monkeypatch, outcome_count, wait_s, range_count):
    monkeypatch.setattr(block_follower, "BATCH_WAIT_S_MAX", wait_s)
    queue, (first, second) = asyncio.Queue(), build_ranges(2)
    attestation = TRANSACTION.encode(Attest(0, 0, bytes(20), bytes(32), 0, bytes(32), 1, 0, b""))
    block = first.block_range.blocks[0]
    block = replace(block, bodies=(attestation,), outcomes=block.outcomes[:outcome_count])
    queue.put_nowait(replace(first, block_range=replace(first.block_range, blocks=(block,))))
    task = asyncio.create_task(collect_batch(queue, 0))
    for _ in range(10):
        await asyncio.sleep(0)
    queue.put_nowait(second)
    assert len(await task) == range_count
