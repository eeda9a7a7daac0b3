"""Tests payee directory lookups, conflicts between entries, and isolation between banks."""

import pytest
from sqlalchemy import select

from tallystick.network.wire.errors import Refused
from tallystick.services.personal_data.payee_directory import (
    PAYEE_MARKS,
    PAYEES,
    account_for,
    add,
    find,
    listed,
    names_of,
    remove,
)
from tallystick.services.personal_data.payee_entry import parse_payee_query, payee_of
from tallystick.services.personal_data.payee_records import PAYEE_RECORDS
from tallystick.services.personal_data.record_kinds import DataSubject
from tallystick.services.personal_data.tables import STORE
from tests.unit.services.books.conftest import database

__all__ = ["database"]

ALDER, BIRCH = 2, 2**32 - 3
ONE, OTHER, ROOT = (bytes([n]) * 20 for n in (1, 2, 3))
IBAN, SECOND = "DE89370400440532013000", "GB82WEST12345698765432"
NOW_MS = 1_767_600_000_000


@pytest.fixture
async def store(database):
    """A function that runs a directory operation in a transaction."""
    await database.write(STORE.create_all)

    async def run(work, *args, **kwargs):
        return await database.keep(work, *args, **kwargs)

    return run


async def put(store, vault, *payees, bank=ALDER, author="token:ann", now_ms=NOW_MS, **options):
    return await store(add, vault, bank, payees, {ROOT}, author, now_ms, **options)


async def test_a_payee_is_found_by_all_that_people_type_for_him(store, vault):
    acme = payee_of("Acme  Ltd", ONE, iban="de89 3704 0044 0532 0130 00")
    beta = payee_of("Bêta & Söhne", OTHER, bic="DEUTDEFFXXX", number="12-345 678")
    bank = payee_of("Birch Bank", ROOT, bic="BIRCCHZZ")
    assert (await put(store, vault, acme, beta, bank)).added == 3
    for text, account in {
        "acme ltd": ONE,
        "ACME\u00a0LTD": ONE,
        "DE89 3704 0044 0532 0130 00": ONE,
        "iban: de89370400440532013000": ONE,
        "BE\u0302TA & S\u00d6HNE": OTHER,
        "deutdeff 12345678": OTHER,
        "DEUTDEFFXXX/12 345-678": OTHER,
        "bircchzz": ROOT,
    }.items():
        marks = parse_payee_query(text).marks
        found = await store(find, vault, ALDER, marks)
        assert {each.payee.account for some in found.values() for each in some} == {account}, text
    assert await store(account_for, vault, ALDER, iban="DE89 3704 0044 0532 0130 00") == ONE
    assert await store(account_for, vault, ALDER, bic="DEUTDEFF", number="12345678") == OTHER
    assert await store(account_for, vault, ALDER, bic="BIRCCHZZXXX") == ROOT


async def test_nobody_is_guessed(store, vault):
    """An unknown IBAN does not resolve to its bank, and a bank's BIC does not resolve to one of its
    customers.
    """
    await put(store, vault, payee_of("Acme", ONE, iban=IBAN, bic="DEUTDEFF"), payee_of("Birch", ROOT, bic="BIRCCHZZ"))  # fmt: skip
    assert await store(account_for, vault, ALDER, bic="DEUTDEFF") is None
    assert await store(account_for, vault, ALDER, iban=SECOND, bic="BIRCCHZZ") is None
    assert await store(account_for, vault, ALDER, bic="BIRCCHZZ", number="1") is None
    assert await store(account_for, vault, ALDER) is None


async def test_a_bank_sees_its_own_directory_alone(store, vault):
    await put(store, vault, payee_of("Acme", ONE, iban=IBAN))
    (mine,) = await store(listed, vault, ALDER)
    assert await store(listed, vault, BIRCH) == []
    assert await store(account_for, vault, BIRCH, iban=IBAN) is None
    assert await store(names_of, vault, BIRCH, [ONE]) == {}
    with pytest.raises(Refused):
        await store(remove, BIRCH, mine.id, "token:bob", NOW_MS)
    assert (await put(store, vault, payee_of("Acme", OTHER, iban=IBAN), bank=BIRCH)).added == 1
    assert await store(account_for, vault, ALDER, iban=IBAN) == ONE


async def test_what_is_there_already_is_known_and_another_account_stands_in_the_way(store, vault):
    acme = payee_of("Acme", ONE, iban=IBAN)
    await put(store, vault, acme)
    assert (await put(store, vault, acme, payee_of("ACME", ONE))).known == 2
    wrong = payee_of("Acme", OTHER, iban=IBAN)
    said = await put(store, vault, payee_of("New", OTHER), wrong)
    assert [(each.place, each.field) for each in said.wrong] == [(1, "iban")]
    assert ONE.hex() in said.wrong[0].sentence
    assert len(await store(listed, vault, ALDER)) == 1, "nothing was changed"
    done = await put(store, vault, wrong, author="token:bob", now_ms=NOW_MS + 5, replace=True)
    assert (done.added, done.replaced) == (1, 1)
    assert await store(account_for, vault, ALDER, iban=IBAN) == OTHER
    now, before = await store(listed, vault, ALDER, ended=True)
    assert (now.author, now.added_ms, now.ended_ms) == ("token:bob", NOW_MS + 5, None)
    assert (before.author, before.ended_by, before.ended_ms) == ("token:ann", "token:bob", NOW_MS + 5)  # fmt: skip


async def test_a_name_alone_belongs_to_one_payee_and_with_ibans_to_several(store, vault):
    first, second = payee_of("Li Wei", ONE, iban=IBAN), payee_of("Li Wei", OTHER, iban=SECOND)
    assert (await put(store, vault, first, second)).added == 2
    said = await put(store, vault, payee_of("li wei", ROOT), replace=True)
    assert said.wrong[0].field == "name", "which of the two would he replace?"
    twice = await put(store, vault, payee_of("Eva", ONE), payee_of("eva", OTHER), replace=True)
    assert twice.wrong[0].sentence.startswith("appears twice")


async def test_a_check_changes_nothing(store, vault):
    assert (await put(store, vault, payee_of("Acme", ONE), check=True)).added == 1
    assert await store(listed, vault, ALDER) == []


async def test_past_payments_keep_the_name_of_a_payee_who_was_removed(store, vault):
    await put(store, vault, payee_of("Acme", ONE))
    (entry,) = await store(listed, vault, ALDER)
    await store(remove, ALDER, entry.id, "token:bob", NOW_MS + 9)
    assert await store(listed, vault, ALDER) == []
    assert await store(names_of, vault, ALDER, [ONE, OTHER]) == {ONE: "Acme"}
    await put(store, vault, payee_of("Beta", ONE), payee_of("Gamma", ONE, iban=IBAN))
    assert (await store(names_of, vault, ALDER, [ONE]))[ONE] in {"Beta or Gamma", "Gamma or Beta"}


async def test_nothing_in_the_store_tells_who_is_in_the_directory(store, vault):
    await put(store, vault, payee_of("Acme", ONE, iban=IBAN))
    rows = await store(lambda connection: [*connection.execute(select(PAYEES)), *connection.execute(select(PAYEE_MARKS))])  # fmt: skip
    told = repr([tuple(row) for row in rows])
    raw = b"".join(cell for row in rows for cell in row if isinstance(cell, bytes))
    assert "Acme" not in told
    assert not any(each in raw for each in (b"Acme", IBAN.encode(), ONE, ONE.hex().encode()))


async def test_who_is_erased_is_found_by_nothing_and_the_others_by_new_tokens(store, vault):
    await put(store, vault, payee_of("Acme", ONE, iban=IBAN), payee_of("Beta", OTHER, iban=SECOND))
    acme = DataSubject((vault.known(f"iban:{IBAN}"),), ())
    told = await store(lambda connection: list(PAYEE_RECORDS.about(connection, vault, acme)))
    assert [(each.when_ms, each.says["name"]) for each in told] == [(NOW_MS, "Acme")]
    assert await store(PAYEE_RECORDS.erase, acme) == 1
    vault.renew_secrets()
    after = None
    while (after := await store(PAYEE_RECORDS.renew, vault, after)) is not None:
        pass
    newest = vault.tokens(f"iban:{SECOND}", f"payee/{ALDER}/")[0]
    tokens = await store(lambda connection: connection.execute(select(PAYEE_MARKS.c.token)).scalars().all())  # fmt: skip
    assert (len(tokens), newest in tokens) == (3, True)
    assert await store(names_of, vault, ALDER, [ONE, OTHER]) == {OTHER: "Beta"}
    assert await store(account_for, vault, ALDER, iban=IBAN) is None
    assert await store(account_for, vault, ALDER, iban=SECOND) == OTHER


@pytest.mark.parametrize(
    ("said", "why"),
    [
        ({"name": " \u200b"}, "name: must be 1 to 140"),
        ({"name": "4111 1111 1111 1111"}, "payment card"),
        ({"iban": "DE89 3704 0044 0532 0130 01"}, "check digits"),
        ({"iban": "12345"}, "is not an IBAN"),
        ({"bic": "DEUT"}, "neither a BIC"),
        ({"bic": "DEUTQQFF"}, "not a country code"),
        ({"number": "123"}, "requires the BIC of its bank"),
        ({"bic": "DEUTDEFF", "number": "-"}, "not an account number"),
    ],
)
def test_what_cannot_be_is_refused_by_its_field(said, why):
    with pytest.raises(Refused, match=why):
        payee_of(**({"name": "Acme", "account": ONE} | said))
