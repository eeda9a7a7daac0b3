"""The stored block records are enough to build any receipt at any later time."""

import zlib
from pathlib import Path
from unittest.mock import Mock

import pytest
from sqlalchemy import Connection

from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.database.blocks import receipts
from tallystick.services.database.blocks.block_ranges import load_blocks_from, store_ranges
from tallystick.services.database.blocks.receipts import ReceiptBuilder, build_receipt_at
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.sql.connections import SqliteDatabase
from tests.books.block_ranges import iter_encoded_ranges
from tests.books.ledgers import ALDER, FakeLedger, build_random_ledger


async def store_ledger(path: Path, ledger: FakeLedger) -> SqliteDatabase:
    database = SqliteDatabase(path)
    await database.write(initialize_books, ledger.genesis)
    checker = BlockRangeVerifier(ledger.genesis, 0, ledger.blocks[0].header.parent_link)
    await database.write(
        store_ranges, [checker.verify_next_range(data) for data in iter_encoded_ranges(ledger)]
    )
    return database


async def test_every_stored_receipt_verifies(tmp_path: Path) -> None:
    ledger = build_random_ledger(5, blocks=70, payments=3, customer_count=3)
    database = await store_ledger(tmp_path / "books.sqlite", ledger)

    def verify_all_receipts(connection: Connection) -> int:
        builder, verifier, count = ReceiptBuilder(connection), Verifier(ledger.genesis), 0
        for block in ledger.blocks:
            for index, raw in enumerate(block.bodies):
                receipt = builder.build_receipt(LedgerPosition(block.header.height, index))
                assert receipt.transaction == raw
                verdict = verifier.receipt(receipt)
                assert verdict.ok, verdict
                count += 1
        return count

    assert await database.read(verify_all_receipts) > 100
    await database.close()


async def test_separate_receipts_of_a_block_decode_and_hash_it_once(tmp_path, monkeypatch) -> None:
    ledger = build_random_ledger(47, blocks=3, payments=30, customer_count=3)
    database = await store_ledger(tmp_path / "books.sqlite", ledger)
    block = max(ledger.blocks, key=lambda block: len(block.bodies))
    monkeypatch.setattr(zlib, "decompress", decompress := Mock(wraps=zlib.decompress))
    monkeypatch.setattr(receipts, "Tree", build_tree := Mock(wraps=receipts.Tree))
    for index, body in enumerate(block.bodies):
        receipt = await database.read(build_receipt_at, LedgerPosition(block.header.height, index))
        assert receipt.transaction == body
        assert Verifier(ledger.genesis).receipt(receipt).ok
    assert len(block.bodies) > 10
    assert (decompress.call_count, build_tree.call_count) == (1, 2)
    await database.close()


async def test_blocks_round_trip_from_any_height(tmp_path: Path) -> None:
    ledger = build_random_ledger(5, blocks=66, payments=2, customer_count=3)
    database = await store_ledger(tmp_path / "books.sqlite", ledger)
    read_blocks = []
    while blocks := await database.read(load_blocks_from, len(read_blocks) + 1):
        read_blocks += blocks
    assert read_blocks == ledger.blocks
    assert await database.read(load_blocks_from, 30) == tuple(ledger.blocks[29:64])
    with pytest.raises(Refused, match="no transaction at index 9"):
        await database.read(build_receipt_at, LedgerPosition(5, 9))
    with pytest.raises(Refused, match="does not have block 999"):
        await database.read(build_receipt_at, LedgerPosition(999, 0))
    await database.close()


async def test_blocks_sharing_one_certificate_have_valid_receipts(tmp_path: Path) -> None:
    """After a node catches up, one certificate covers the records of several blocks."""
    fake_ledger = FakeLedger()
    payee = fake_ledger.open(ALDER)
    ledger, link = fake_ledger.ledger, fake_ledger.ledger.link
    for amount_minor in (1, 2, 3):
        fake_ledger.now_ms += 500
        bodies = [fake_ledger._check_transaction(fake_ledger.make_issue(payee, amount_minor))]
        parent, link = (
            link,
            ledger.execute(link, fake_ledger.now_ms, ledger.members.ids[0], bodies).link,
        )
    ledger.finalize_up_to(fake_ledger._make_certificate(link, parent, 13))
    ledger.store.write([ledger.rows.drain()])  # type: ignore[attr-defined]
    assert {
        block.certificate.height for height in (11, 12, 13) if (block := ledger.block(height))
    } == {13}

    database = SqliteDatabase(tmp_path / "books.sqlite")
    await database.write(initialize_books, fake_ledger.genesis)
    checker = BlockRangeVerifier(fake_ledger.genesis, 10, fake_ledger.blocks[-1].link)
    await database.write(
        store_ranges,
        [checker.verify_next_range(data) for data in iter_encoded_ranges(fake_ledger, 11)],
    )
    for height in (11, 12, 13):
        receipt = await database.read(build_receipt_at, LedgerPosition(height, 0))
        assert Verifier(fake_ledger.genesis).receipt(receipt).ok
    await database.close()
