"""A bank can find its payments by its own references."""

import asyncio

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.services.books.database import open_database
from tallystick.services.books.store import payment_references
from tallystick.services.books.store.migration_runner import migrate

ACCOUNT, OTHER, ID = bytes(20), b"o" * 20, b"i" * 32


@pytest.fixture
async def database(tmp_path):
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    await database.write(migrate)
    yield database
    await database.close()


async def test_a_reference_is_found_however_it_is_typed(database, vault):
    await database.write(
        payment_references.store_references, vault, [((ACCOUNT, ID), "Invoice 77 / Müller")], 1
    )
    for typed in ("invoice 77 / müller", "  INVOICE  77 / MU\u0308LLER ", "Invoice 77 / Müller"):
        assert await database.read(payment_references.named, vault, typed) == [(ACCOUNT, ID)], typed
    assert await database.read(payment_references.named, vault, "invoice 7") == []


WRITTEN = {
    "Miete März": "miete ma\u0308rz",
    "請求書\u3000七十七": "請求書 七十七",
    "صورت\u200cحساب": "صورتحساب",
    "חשבונית\u200f 77": "חשבונית 77",
    "Facture 1\u00a0250\u00a0€": "facture 1 250 €",
    "\ufdfa" * 140: "\ufdfa" * 140,
}


@pytest.mark.parametrize("text", WRITTEN)
async def test_every_script_is_kept_as_it_is_written_and_found_as_it_is_typed(
    database, vault, text
):
    await database.write(payment_references.store_references, vault, [((ACCOUNT, ID), text)], 1)
    assert await database.read(payment_references.of, vault, [(ACCOUNT, ID)]) == {
        (ACCOUNT, ID): text
    }
    assert await database.read(payment_references.named, vault, WRITTEN[text]) == [(ACCOUNT, ID)]


async def test_a_reference_does_not_turn_the_text_beside_it(database, vault):
    await database.write(
        payment_references.store_references, vault, [((ACCOUNT, ID), "\u202eInvoice 77\u202c")], 1
    )
    assert await database.read(payment_references.of, vault, [(ACCOUNT, ID)]) == {
        (ACCOUNT, ID): "Invoice 77"
    }


async def test_a_later_one_takes_the_place_of_the_first(database, vault):
    await database.write(
        payment_references.store_references,
        vault,
        [((ACCOUNT, ID), "first"), ((OTHER, ID), "theirs")],
        1,
    )
    await database.write(payment_references.store_references, vault, [((ACCOUNT, ID), "second")], 2)
    found = await database.read(
        payment_references.of, vault, [(ACCOUNT, ID), (OTHER, ID), (OTHER, bytes(32))]
    )
    assert found == {(ACCOUNT, ID): "second", (OTHER, ID): "theirs"}


async def test_several_who_name_one_payment_at_once_all_succeed(server, vault):
    """SQLite serializes the writers, but on PostgreSQL they run concurrently."""
    database = open_database(server.new_database())
    await database.write(migrate)
    named = [((ACCOUNT, bytes([each]) * 32), "invoice 77") for each in range(20)]
    for _ in range(5):
        await asyncio.gather(
            *(
                database.keep(payment_references.store_references, vault, each, 1)
                for each in (named, named[::-1], named)
            )
        )
    assert len(await database.read(payment_references.named, vault, "invoice 77")) == 20
    await database.close()


@pytest.mark.parametrize("text", ["", "  ", "\u200f", "x" * 141, "two\nlines", "a\0b"])
async def test_what_is_no_reference_is_refused(database, vault, text):
    with pytest.raises(Refused, match="1 to 140"):
        await database.write(payment_references.store_references, vault, [((ACCOUNT, ID), text)], 1)
    await database.write(
        payment_references.store_references, vault, [((ACCOUNT, ID), "x" * 140)], 1
    )


async def test_as_many_as_fit_into_one_call_are_kept(database, vault):
    many = [
        ((ACCOUNT, number.to_bytes(32, "big")), f"no. {number}")
        for number in range(payment_references.TOGETHER_MAX)
    ]
    await database.write(payment_references.store_references, vault, many, 1)
    await database.write(payment_references.store_references, vault, many, 2)
    found = await database.read(payment_references.of, vault, [name for name, _ in many])
    assert found == dict(many)
