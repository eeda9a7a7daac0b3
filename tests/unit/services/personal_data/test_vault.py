"""A data subject's records can be decrypted with their key from any process, and never without
it.
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
from sqlalchemy import delete

from tallystick.network.wire.errors import InvariantError, OperationalError
from tallystick.services.books.database import open_database
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.personal_data.identifiers import (
    account_mark,
    iban_mark,
    name_mark,
    number_mark,
)
from tallystick.services.personal_data.key_database import open_keys
from tallystick.services.personal_data.key_location import keys_url
from tallystick.services.personal_data.person_keys import PEOPLE
from tallystick.services.personal_data.tables import bind, link, linked, unlink
from tallystick.services.personal_data.vault import KEY_CACHE_S, Erased, Vault
from tests.books.keys import new_vault

ERIKA = name_mark("Erika Mustermann")


def erase(vault, *people):
    vault.keys.write(
        lambda connection: connection.execute(delete(PEOPLE).where(PEOPLE.c.id.in_(people)))
    )


@pytest.mark.control("PCI 3.5.1", "personal data is encrypted in the bank's store")
@pytest.mark.control("GDPR 32(1)(a)", "personal data is encrypted in the bank's store")
def test_what_is_sealed_opens_in_another_process_for_its_purpose_alone(vault, another):
    erika, max_ = vault.persons([["iban:DE1"], ["iban:DE2"]])
    sealed = vault.seal([erika, max_], b"Miete", "reference")
    assert b"Miete" not in sealed
    assert sealed != vault.seal([erika, max_], b"Miete", "reference")
    assert another().open([max_, erika], sealed, "reference") == b"Miete"
    for people, purpose in (([erika, max_], "note"), ([erika], "reference")):
        with pytest.raises(OperationalError, match="corrupt or was copied"):
            vault.open(people, sealed, purpose)


@pytest.mark.control(
    "GDPR 17", "a data subject's records cannot be decrypted after their key is destroyed"
)
def test_whoever_is_erased_takes_along_what_concerned_others_too(vault, another):
    erika, max_ = vault.persons([["iban:DE1"], ["iban:DE2"]])
    both, his = vault.seal_many([([erika, max_], b"rent", "m"), ([max_], b"his own", "m")])
    erase(another(), erika)
    vault.forget()
    opened = vault.open_many([([erika, max_], both, "m"), ([max_], his, "m")])
    assert opened == [None, b"his own"]
    with pytest.raises(Erased):
        vault.seal([erika], b"too late", "m")


def test_a_key_is_remembered_for_five_seconds_and_no_longer(vault):
    now_s = [0.0]
    other = Vault(vault.keys, lambda: now_s[0])
    person = other.person("iban:DE1")
    sealed = other.seal([person], b"data", "m")
    erase(vault, person)
    now_s[0] = KEY_CACHE_S - 0.1
    assert other.open([person], sealed, "m") == b"data"
    now_s[0] = KEY_CACHE_S
    assert other.open([person], sealed, "m") is None


def test_nothing_is_sealed_for_nobody(vault):
    with pytest.raises(InvariantError):
        vault.seal([], b"data", "m")


def test_somebody_is_found_by_each_of_his_marks_however_it_is_typed(vault, another):
    erika = vault.person(iban_mark("de89 3704 0044 0532 0130 00"), ERIKA)
    assert (
        another().person("iban:DE89370400440532013000", number_mark("COBADEFF", "53-20130"))
        == erika
    )
    assert vault.known(number_mark("cobadeffxxx", "5320130")) == erika
    assert vault.known(name_mark("  ERIKA   mustermann ")) == erika
    assert vault.known(account_mark(bytes(20))) is None


def test_two_who_share_a_name_stay_two(vault):
    first, second = vault.persons([["iban:DE1", ERIKA], ["iban:DE2", ERIKA]])
    assert first != second
    assert vault.found(ERIKA) == sorted([first, second])
    assert vault.known(ERIKA) is None
    alone = vault.person(ERIKA)
    assert alone not in {first, second}
    assert vault.person(ERIKA) == alone
    assert vault.person("iban:DE1", ERIKA) == first


def test_two_who_turn_out_to_be_one_are_joined_and_old_records_still_open(vault, another):
    by_iban, by_account = vault.persons([["iban:DE1"], ["account:aa"]])
    sealed = vault.seal([by_iban], b"one", "m"), vault.seal([by_account], b"two", "m")
    one = another().person("iban:DE1", "account:aa")
    assert one in {by_iban, by_account}
    assert {vault.known("iban:DE1"), vault.known("account:aa")} == {one}
    assert vault.same(one) == (tuple(sorted([by_iban, by_account])), ("account:aa", "iban:DE1"))
    assert vault.open([by_iban], sealed[0], "m") == b"one"
    assert vault.open([by_account], sealed[1], "m") == b"two"


def test_many_at_once_are_the_same_as_one_by_one(vault):
    marks = [[f"iban:{number % 700}", f"name:{number % 7}"] for number in range(1_500)]
    people = vault.persons(marks)
    assert len(set(people)) == 700
    assert people == vault.persons(marks)
    assert people[:3] == [vault.person(*each) for each in marks[:3]]


def test_several_who_meet_somebody_new_at_once_agree_who_he_is(vault, another):
    vaults = [vault, another(), another()]
    with ThreadPoolExecutor(6) as threads:
        found = list(
            threads.map(lambda at: vaults[at % 3].person("iban:NEW", "account:new"), range(24))
        )
    assert len(set(found)) == 1


async def test_work_on_the_store_asks_the_vault_in_its_midst(vault, server):
    """The books service does this. On PostgreSQL such functions run on the server's event loop,
    which must not block.
    """
    store = open_database(server.new_database())
    beats = []

    async def beat():
        while True:
            beats.append(1)
            await asyncio.sleep(0)

    beating = asyncio.create_task(beat())

    def work(connection):
        person = vault.person("iban:DE1")
        return vault.open([person], vault.seal([person], b"data", "m"), "m")

    assert await store.write(work) == b"data"
    beating.cancel()
    assert beats
    await store.close()


@pytest.mark.control("PCI 3.5.1.1", "searches use keyed hashes whose keys are rotated")
@pytest.mark.control(
    "GDPR 4(5)",
    "the search index stores tokens that become meaningless when its secrets are rotated",
)
def test_equal_texts_have_equal_tokens_until_the_secrets_are_renewed(vault, another):
    [first] = vault.tokens("Invoice 77", "reference")
    assert another().tokens("Invoice 77", "reference") == (first,)
    assert first not in {
        *vault.tokens("Invoice 77", "note"),
        *vault.tokens("Invoice 78", "reference"),
    }
    vault.renew_secrets()
    newest, oldest = another().tokens("Invoice 77", "reference")
    assert oldest == first != newest
    vault.drop_secrets()
    assert vault.tokens("Invoice 77", "reference") == (newest,)


def test_a_store_never_gets_new_keys_in_the_place_of_lost_ones(another):
    vault = another()
    with pytest.raises(OperationalError, match="tallystick books run"):
        vault.person("iban:DE1")
    name = vault.begin()
    assert another().begin() == another().begin(name) == name
    with pytest.raises(OperationalError, match="belongs to another store"):
        vault.begin(bytes(16))


def test_lost_keys_are_named_and_not_made_again(another):
    with pytest.raises(OperationalError, match="restore its key database"):
        another().begin(bytes(16))
    with pytest.raises(OperationalError, match="no key database"):
        another().tokens("Invoice 77", "reference")


async def test_a_record_is_found_by_each_person_whom_it_is_about(vault, server):
    store = open_database(server.new_database())
    await store.write(migrate)
    erika, max_ = vault.persons([["iban:DE1"], ["iban:DE2"]])
    links = [(erika, b"1"), (max_, b"1"), (max_, b"2"), (max_, b"2")]
    await store.write(link, "messages", links)
    await store.write(link, "others", [(erika, b"9")])
    assert await store.read(linked, "messages", [erika]) == [b"1"]
    assert sorted(await store.read(linked, "messages", [erika, max_])) == [b"1", b"2"]
    await store.write(unlink, "messages", [b"1"])
    assert await store.read(linked, "messages", [erika]) == []
    assert await store.read(linked, "others", [erika]) == [b"9"]
    await store.close()


async def test_a_store_opens_with_its_own_keys_alone(vault, another, server, tmp_path):
    store = open_database(server.new_database())
    await store.write(migrate)
    await store.write(bind, vault)
    await store.write(bind, another())
    lost = Vault(open_keys("sqlite:///lost.sqlite", tmp_path))
    with pytest.raises(OperationalError, match="restore its key database"):
        await store.write(bind, lost)
    assert not lost.keys.exists()
    await store.close()


def test_whoever_is_erased_is_known_by_none_of_his_marks_any_more(vault, another):
    erika, max_ = vault.persons([["iban:DE1", ERIKA], ["iban:DE2", ERIKA]])
    sealed = vault.seal([erika], b"data", "m"), vault.seal([max_], b"data", "m")
    vault.hold(erika, "a court", 1)
    assert another().held(erika) == ("a court", 1)
    assert vault.erase(vault.person("iban:DE1", "account:aa")) == 2
    other = another()
    assert other.open([erika], sealed[0], "m") is None
    assert other.open([max_], sealed[1], "m") == b"data"
    assert other.meant("Erika Mustermann") == [max_]
    assert other.known("account:aa") is None
    assert vault.person("iban:DE1") != erika


@pytest.mark.parametrize(
    ("typed", "found"),
    [
        ("DE89 3704 0044 0532 0130 00", True),
        ("0x" + "ab" * 20, True),
        ("COBADEFF/53 20130", True),
        ("5320130", True),
        ("  erika  MUSTERMANN", True),
        ("Erika", False),
        ("20130", False),
        ("%", False),
        ("", False),
    ],
)
def test_people_are_named_as_people_type(tmp_path, typed, found):
    vault = new_vault(tmp_path)
    marks = iban_mark("DE89370400440532013000"), account_mark(b"\xab" * 20)
    erika = vault.person(*marks, number_mark("COBADEFFXXX", "5320130"), ERIKA)
    assert vault.meant(typed) == ([erika] if found else [])
    vault.close()


@pytest.mark.parametrize(
    ("database", "said", "url"),
    [
        ("sqlite:///books.sqlite", "", "sqlite:///people-keys.sqlite"),
        ("sqlite:////var/lib/books/b.sqlite", "", "sqlite:////var/lib/books/people-keys.sqlite"),
        ("postgresql://books@db1/books", "", "postgresql://books@db1/books"),
        ("postgresql://books@db1/books", "sqlite:///k.sqlite", "sqlite:///k.sqlite"),
    ],
)
def test_books_of_earlier_releases_find_a_place_for_keys_where_they_may_write(database, said, url):
    assert keys_url(SimpleNamespace(database=database, people_keys=said)) == url


async def test_keys_may_lie_in_the_database_of_the_books_themselves(server):
    url = server.new_database()
    store, vault = open_database(url), Vault(open_keys(url, Path()))
    await store.write(migrate, vault)
    await store.write(bind, vault)
    person = vault.person("iban:DE1")
    assert vault.erase(person) == 1
    await store.write(bind, vault)
    vault.close()
    await store.close()


def test_nobody_passes_for_erased_because_another_thread_has_made_room(vault, monkeypatch):
    """One of two keys is cached, and is evicted while the other is being read."""
    first, second, *others = vault.persons([[name_mark(f"Person {n}")] for n in range(5)])
    sealed = vault.seal([first, second], b"text", "message")
    vault.forget()
    vault.seal([first], b"", "message")
    monkeypatch.setattr("tallystick.services.personal_data.vault.KEY_CACHE_MAX", 3)
    read = vault.keys.read

    def meanwhile(work):
        monkeypatch.setattr(vault.keys, "read", read)
        vault.seal(others, b"", "message")
        return read(work)

    monkeypatch.setattr(vault.keys, "read", meanwhile)
    assert vault.open([first, second], sealed, "message") == b"text"
