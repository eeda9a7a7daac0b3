"""Merging empty ranges saves space, and every block stays readable and provable."""

import asyncio
from functools import cache

import pytest
from sqlalchemy import delete, func, select

from localnet.waiting import wait_until_async
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.proofs.feed_pages import FEED_PAGE, FeedBlock, FeedPage
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.node.core.sync import block_ranges as node_ranges
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.statements.historical_proofs.jobs import add_proof_job
from tallystick.services.books.statements.historical_proofs.replay import generate_proofs
from tallystick.services.books.statements.proofs import build_proven_statement
from tallystick.services.books.sync import range_merger
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.database.blocks.block_ranges import store_conflicting_range, store_ranges
from tallystick.services.database.blocks.certified_block import VerifiedRange, blocks_from_page
from tallystick.services.database.blocks.stored_range import decode_range
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.shard import record_or_check_shard
from tallystick.services.database.tables.permanent import RECORDS
from tallystick.services.database.visibility import Viewer
from tests.books.block_ranges import iter_encoded_ranges
from tests.books.ledgers import ALDER, UPGRADE_BLOCKS, FakeLedger
from tests.books.migrated_schema import initialize_from_template
from tests.unit.services.books.sync.followers import replica_with_two_changes

MERGED_SPANS = [(10, 73), (74, 78), (80, 100), (101, 148)]
"""They end at the size limit, a payment, the end of a batch and the recent blocks."""


@pytest.fixture(autouse=True)
def _shrink_limits(monkeypatch):
    monkeypatch.setattr(range_merger, "RECENT_BLOCKS", 2)
    monkeypatch.setattr(range_merger, "BATCH_RANGES_MAX", 100)


@cache
def build_quiet_ledger() -> FakeLedger:
    """Return 150 blocks, of which only the upgrades and block 79 have a transaction."""
    ledger = FakeLedger()
    for height in range(UPGRADE_BLOCKS + 1, 151):
        if height == 79:
            ledger.seal(ledger.make_issue(ledger.get_root_holder(ALDER), 100))
        else:
            ledger.seal()
    return ledger


def create_verifier(source) -> BlockRangeVerifier:
    return BlockRangeVerifier(source.ledger.genesis, 0, source.ledger.block(1).header.parent_link)


def fetch_ranges(source, blocks_each=1) -> list[VerifiedRange]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node_ranges, "RANGE_BLOCKS_MAX", blocks_each)
        return list(map(create_verifier(source).verify_next_range, iter_encoded_ranges(source)))


async def fill_books(database, source, ranges=(), banks=()) -> None:
    ranges = ranges or fetch_ranges(source)
    await initialize_from_template(database, source.ledger.genesis)
    await database.write(record_or_check_shard, source.ledger.genesis, banks)
    blocks = [block for block_range in ranges for block in block_range.blocks]
    await database.write(store_ranges, ranges, await database.write(BlockWriter().write, blocks))


def merge_all(connection) -> list[tuple[int, int]]:
    while range_merger.merge_next_ranges(connection):
        pass
    return list_merged_spans(connection)


def load_ranges(connection):
    query = select(RECORDS.c.data).order_by(RECORDS.c.last)
    return list(map(decode_range, connection.scalars(query)))


def list_merged_spans(connection) -> list[tuple[int, int]]:
    ranges = load_ranges(connection)
    return [(stored.first, stored.last) for stored in ranges if stored.first < stored.last]


def count_stored_bytes(connection) -> int:
    """Return the size of the ranges after the upgrades."""
    query = select(func.sum(func.length(RECORDS.c.data)))
    return connection.scalar(query.where(RECORDS.c.last > UPGRADE_BLOCKS))


async def verify_stored_blocks(database, source):
    """Check the stored headers, certificates and peaks as if a node had sent them."""
    verifier, blocks = create_verifier(source), []
    for stored in await database.read(load_ranges):
        _, step = verifier.check_headers(stored.run)
        verifier.advance(VerifiedRange(b"", stored.blocks(), step))
        blocks += stored.blocks()
    return blocks


@pytest.mark.parametrize("banks", [(), ("Alder Bank",)], ids=["full", "shard"])
async def test_merged_ranges_hold_the_same_blocks_in_a_quarter_of_the_space(database, banks):
    ledger = build_quiet_ledger()
    await fill_books(database, ledger, banks=banks)
    blocks = await verify_stored_blocks(database, ledger)
    unmerged_bytes = await database.read(count_stored_bytes)
    assert await database.write(merge_all) == MERGED_SPANS
    assert await verify_stored_blocks(database, ledger) == blocks
    assert await database.read(count_stored_bytes) < unmerged_bytes / 4


async def test_statement_is_provable_after_the_background_merge(database, monkeypatch):
    monkeypatch.setattr(range_merger, "INTERVAL_S", 0.01)
    ledger = build_quiet_ledger()
    await fill_books(database, ledger)

    async def is_merged():
        return await database.read(list_merged_spans) == MERGED_SPANS

    merger = asyncio.create_task(range_merger.run_range_merger(database))
    await wait_until_async(is_merged)
    await cancel_and_wait(merger)
    period = ledger.get_root_holder(ALDER).account, 30, 120
    await database.write(add_proof_job, *period)
    await generate_proofs(database, ledger.genesis)
    viewer = Viewer("Alder Bank", participant=ALDER)
    statement = await build_proven_statement(Books(database, ledger.genesis), viewer, *period)
    assert verify_statement(statement, ledger.genesis).ok


async def test_merging_resumes_after_a_gap_at_the_next_range_with_peaks(database):
    ledger = build_quiet_ledger()
    singles, pairs = fetch_ranges(ledger), fetch_ranges(ledger, 2)
    await fill_books(database, ledger, [*singles[:120], pairs[60], *singles[122:]])
    gap = delete(RECORDS).where(RECORDS.c.last.between(21, 29))
    await database.write(lambda connection: connection.execute(gap).rowcount)
    assert await database.write(merge_all) == [(10, 20), (121, 148)]


async def test_batch_ends_at_its_size_limit(database, monkeypatch):
    monkeypatch.setattr(range_merger, "BATCH_BYTES_MAX", 1)
    await fill_books(database, build_quiet_ledger())
    assert await database.write(merge_all) == []


async def test_feed_pages_and_fork_evidence_are_kept(database):
    ledger, pages = build_quiet_ledger(), []
    for record in ledger.records[: UPGRADE_BLOCKS + 8]:
        block = FeedBlock(record.header, record.result, (0, 0), (), (), ())
        page = FeedPage(1, ALDER, (block,), record.certificate, b"", None)
        pages.append(VerifiedRange(FEED_PAGE.encode(page), blocks_from_page(page), None))
    await fill_books(database, ledger, pages, ["Alder Bank"])
    for block_range in fetch_ranges(ledger)[:2]:
        await database.write(store_conflicting_range, BLOCK_RUN.decode(block_range.data))
    ranges = await database.read(load_ranges)
    await database.write(merge_all)
    assert await database.read(load_ranges) == ranges


async def test_validator_set_changes_are_kept(database):
    replica = replica_with_two_changes()
    await fill_books(database, replica)
    blocks = await verify_stored_blocks(database, replica)
    await database.write(merge_all)
    assert await verify_stored_blocks(database, replica) == blocks
