"""The stored block records are enough to build any receipt at any later time."""

from pathlib import Path

import pytest
from sqlalchemy import Connection

from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.services.books.block_store.block_ranges import blocks_from, store_ranges
from tallystick.services.books.block_store.receipts import ReceiptBuilder, receipt_at
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import SqliteDatabase
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tests.books.ledgers import ALDER, Town, random_town
from tests.books.runs import runs_of


async def kept(path: Path, town: Town) -> SqliteDatabase:
    database = SqliteDatabase(path)
    await database.write(initialize_books, town.genesis)
    checker = BlockRangeVerifier(town.genesis, 0, town.blocks[0].header.parent_link)
    await database.write(store_ranges, [checker.take(data) for data in runs_of(town)])
    return database


async def test_every_receipt_of_every_block_verifies(tmp_path: Path) -> None:
    town = random_town(5, blocks=70, payments=3, customers=3)
    database = await kept(tmp_path / "books.sqlite", town)

    def check(connection: Connection) -> int:
        receipts, verifier, count = ReceiptBuilder(connection), Verifier(town.genesis), 0
        for block in town.blocks:
            for index, raw in enumerate(block.bodies):
                receipt = receipts.at(Place(block.header.height, index))
                assert receipt.transaction == raw
                verdict = verifier.receipt(receipt)
                assert verdict.ok, verdict
                count += 1
        return count

    assert await database.read(check) > 100
    await database.close()


async def test_blocks_come_back_as_they_were_from_any_height_on(tmp_path: Path) -> None:
    town = random_town(5, blocks=66, payments=2, customers=3)
    database = await kept(tmp_path / "books.sqlite", town)
    found = []
    while blocks := await database.read(blocks_from, len(found) + 1):
        found += blocks
    assert found == town.blocks
    assert await database.read(blocks_from, 30) == tuple(town.blocks[29:64])
    with pytest.raises(Refused, match="no transaction at index 9"):
        await database.read(receipt_at, Place(5, 9))
    with pytest.raises(Refused, match="does not have block 999"):
        await database.read(receipt_at, Place(999, 0))
    await database.close()


async def test_blocks_that_were_certified_together_have_receipts_as_well(tmp_path: Path) -> None:
    """After a node catches up, one certificate covers the records of several blocks."""
    town = Town()
    payee = town.open(ALDER)
    ledger, link = town.ledger, town.ledger.link
    for amount_minor in (1, 2, 3):
        town.now_ms += 500
        bodies = [town._checked(town.issues(payee, amount_minor))]
        parent, link = link, ledger.execute(link, town.now_ms, ledger.members.ids[0], bodies).link
    ledger.apply_up_to(town._certificate(link, parent, 4))
    ledger.store.write([ledger.rows.drain()])  # type: ignore[attr-defined]
    assert {
        block.certificate.height for height in (2, 3, 4) if (block := ledger.block(height))
    } == {4}

    database = SqliteDatabase(tmp_path / "books.sqlite")
    await database.write(initialize_books, town.genesis)
    checker = BlockRangeVerifier(town.genesis, 1, town.blocks[0].link)
    await database.write(store_ranges, [checker.take(data) for data in runs_of(town, 2)])
    for height in (2, 3, 4):
        receipt = await database.read(receipt_at, Place(height, 0))
        assert Verifier(town.genesis).receipt(receipt).ok
    await database.close()
