"""A bank can find its payments by its own references."""

import asyncio

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.services.database.store import payment_references
from tallystick.services.sql.connections import open_database
from tests.books.migrated_schema import migrate_from_template

ACCOUNT, OTHER, ID = bytes(20), b"o" * 20, b"i" * 32


@pytest.fixture
async def database(tmp_path):
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    await database.write(migrate_from_template)
    yield database
    await database.close()


async def test_search_ignores_case_spacing_and_normalization(database, vault):
    await database.write(
        payment_references.store_references, vault, [((ACCOUNT, ID), "Invoice 77 / Müller")], 1
    )
    for query in ("invoice 77 / müller", "  INVOICE  77 / MU\u0308LLER ", "Invoice 77 / Müller"):
        assert await database.read(payment_references.find_payments_by_reference, vault, query) == [
            (ACCOUNT, ID)
        ], query
    assert (
        await database.read(payment_references.find_payments_by_reference, vault, "invoice 7") == []
    )


SEARCH_TEXT_BY_REFERENCE = {
    "Miete März": "miete ma\u0308rz",
    "請求書\u3000七十七": "請求書 七十七",
    "صورت\u200cحساب": "صورتحساب",
    "חשבונית\u200f 77": "חשבונית 77",
    "Facture 1\u00a0250\u00a0€": "facture 1 250 €",
    "\ufdfa" * 140: "\ufdfa" * 140,
}


@pytest.mark.parametrize("text", SEARCH_TEXT_BY_REFERENCE)
async def test_unicode_reference_is_stored_verbatim_and_searchable(database, vault, text):
    await database.write(payment_references.store_references, vault, [((ACCOUNT, ID), text)], 1)
    assert await database.read(payment_references.load_references, vault, [(ACCOUNT, ID)]) == {
        (ACCOUNT, ID): text
    }
    assert await database.read(
        payment_references.find_payments_by_reference, vault, SEARCH_TEXT_BY_REFERENCE[text]
    ) == [(ACCOUNT, ID)]


async def test_bidi_override_characters_are_stripped(database, vault):
    await database.write(
        payment_references.store_references, vault, [((ACCOUNT, ID), "\u202eInvoice 77\u202c")], 1
    )
    assert await database.read(payment_references.load_references, vault, [(ACCOUNT, ID)]) == {
        (ACCOUNT, ID): "Invoice 77"
    }


async def test_later_reference_replaces_earlier(database, vault):
    await database.write(
        payment_references.store_references,
        vault,
        [((ACCOUNT, ID), "first"), ((OTHER, ID), "theirs")],
        1,
    )
    await database.write(payment_references.store_references, vault, [((ACCOUNT, ID), "second")], 2)
    references = await database.read(
        payment_references.load_references, vault, [(ACCOUNT, ID), (OTHER, ID), (OTHER, bytes(32))]
    )
    assert references == {(ACCOUNT, ID): "second", (OTHER, ID): "theirs"}


async def test_concurrent_writes_for_same_payment_succeed(server, vault):
    """SQLite serializes the writers, but on PostgreSQL they run concurrently."""
    database = open_database(server.create_database())
    await database.write(migrate_from_template)
    references = [((ACCOUNT, bytes([index]) * 32), "invoice 77") for index in range(20)]
    for _ in range(5):
        await asyncio.gather(
            *(
                database.write_durably(payment_references.store_references, vault, batch, 1)
                for batch in (references, references[::-1], references)
            )
        )
    assert (
        len(await database.read(payment_references.find_payments_by_reference, vault, "invoice 77"))
        == 20
    )
    await database.close()


@pytest.mark.parametrize("text", ["", "  ", "\u200f", "x" * 141, "two\nlines", "a\0b"])
async def test_invalid_reference_is_refused(database, vault, text):
    with pytest.raises(Refused, match="1 to 140"):
        await database.write(payment_references.store_references, vault, [((ACCOUNT, ID), text)], 1)
    await database.write(
        payment_references.store_references, vault, [((ACCOUNT, ID), "x" * 140)], 1
    )


async def test_largest_batch_is_stored(database, vault):
    batch = [
        ((ACCOUNT, number.to_bytes(32, "big")), f"no. {number}")
        for number in range(payment_references.BATCH_MAX)
    ]
    await database.write(payment_references.store_references, vault, batch, 1)
    await database.write(payment_references.store_references, vault, batch, 2)
    references = await database.read(
        payment_references.load_references, vault, [payment_key for payment_key, _ in batch]
    )
    assert references == dict(batch)
