"""After a data subject is erased, their data cannot be found in anything that the books service
stores or emits.
"""

import json
import sqlite3
from contextlib import closing
from datetime import date

import pytest

from tallystick.cli.personal_data.report import document_of, lines_of
from tallystick.cli.record_kinds import KINDS
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.cache.local_cache import QueryCache
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import open_database
from tallystick.services.books.erasure import erase, subject_data
from tallystick.services.books.queries import PaymentQuery, history, payments
from tallystick.services.books.store import notes, payment_references
from tallystick.services.personal_data.tables import link
from tallystick.services.relay.books_source import BooksSource
from tallystick.services.relay.cloud_events import common_headers, message_of, source_of
from tallystick.services.relay.event_reader import EventFilter as RelayWanted
from tests.books.customers import BANK, two_customers

TOPIC = RelayWanted(None, for_bank=True)
LATER = date(2032, 1, 1)


class Redis:
    """A fake shared cache that keeps its values unencrypted."""

    def __init__(self):
        self.held = {}

    def get(self, question):
        return self.held.get(question)

    def put(self, question, answer):
        self.held[question] = answer


@pytest.fixture
async def bank(database, vault):
    """A bank with the customers Erika and Max. Both have paid, and Erika has emptied her
    account.
    """
    books, erika, max_ = await two_customers(database, vault)
    books.memory = QueryCache(shared=Redis())
    return books, erika, max_


TRACES = ("Mustermann", "mustermann", "Erika", "erika", "DE89370400440532013000")


def back_up(folder):
    """Copy the store, as a nightly backup would."""
    store, copy = sqlite3.connect(folder / "books.sqlite"), sqlite3.connect(folder / "old.sqlite")
    with closing(store), closing(copy):
        store.backup(copy)


def traces(*contents: bytes) -> list[str]:
    return [each for each in TRACES if any(each.encode() in content for content in contents)]


@pytest.mark.control(
    "GDPR 17",
    "an erased data subject appears in no database, log, cache, topic, backup or log file",
)
async def test_whoever_is_erased_is_found_nowhere_and_others_are_as_they_were(
    bank, vault, url, tmp_path, capfd
):
    books, erika, max_ = bank
    if url.startswith("sqlite"):
        back_up(tmp_path)
    for wanted in (
        PaymentQuery(),
        PaymentQuery(id="Mustermann, Miete"),
        PaymentQuery(id="rückzahlung an erika"),
    ):
        assert (await books.ask(payments, BANK, wanted)).lines
    await books.ask(history, BANK, erika.account, PaymentQuery())
    tokens = vault.tokens("mustermann, miete", "reference")
    assert traces(*(path.read_bytes() for path in tmp_path.iterdir())) == []

    [person] = vault.meant("Erika Mustermann")
    known = await subject_data(books, KINDS, person)
    assert known.obstacles(5, LATER) == []
    keys, gone = await erase(books, KINDS, known.subject, wait_s=0)
    assert (keys, gone["references"], gone["notes"], gone["webhooks"]) == (2, 2, 1, 1)

    for typed in ("Erika Mustermann", "DE89 3704 0044 0532 0130 00", erika.account.hex()):
        assert vault.meant(typed) == []
    shown = [each.reference for each in (await books.ask(payments, BANK, PaymentQuery())).lines]
    assert [each for each in shown if each] == ["Gebühr Max"]
    assert [each.text for each in await books.database.read(notes.notes_for, vault, BANK, max_.account, None)] == ["Max rief an"]  # fmt: skip
    found = await books.ask(payments, BANK, PaymentQuery(id="gebühr max"))
    assert len(found.lines) == 1, "others are still found under the new secret"
    assert vault.tokens("mustermann, miete", "reference") != tokens

    files = [path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()]
    assert len(files) >= 2
    assert traces(*files) == []
    assert books.memory._answers
    published = await BooksSource(books.database, books.genesis, TOPIC).after(Place(0, 0), 100)
    common = common_headers(source_of(1, "books"))
    told = [message_of(event, common).value for event in published.events]
    assert len(told) > 5
    assert traces(*told) == []
    logs = "".join(capfd.readouterr())
    remembered = json.dumps([repr(books.memory._answers), repr(books.memory._shared.held), logs])
    assert traces(remembered.encode()) == []


@pytest.mark.control(
    "GDPR 17", "an old backup stays readable for other data subjects, but not for an erased one"
)
async def test_an_old_backup_opens_for_others_and_not_for_him(bank, vault, tmp_path, url):
    if not url.startswith("sqlite"):
        pytest.skip("the copy is a file")
    books, erika, max_ = bank
    back_up(tmp_path)
    [person] = vault.meant("Erika Mustermann")
    await erase(books, KINDS, (await subject_data(books, KINDS, person)).subject, wait_s=0)
    old = open_database(f"sqlite:///{tmp_path}/old.sqlite")
    named = [(erika.account, b"\1" * 32), (max_.account, b"\3" * 32)]
    assert list((await old.read(payment_references.of, vault, named)).values()) == ["Gebühr Max"]
    assert await old.read(payment_references.named, vault, "Mustermann, Miete") == []
    await old.close()


@pytest.mark.control(
    "AML keep",
    "erasure is refused while a retention obligation applies, and the obligation is reported",
)
async def test_the_duty_to_keep_a_hold_and_a_balance_are_named(bank, vault):
    books, _, _ = bank
    [person] = vault.meant("Max Muster")
    vault.hold(person, "Amtsgericht, 7 C 1/26", 1)
    known = await subject_data(books, KINDS, person)
    hold, balance, duty = known.obstacles(5, date(2026, 6, 1))
    assert "Amtsgericht" in hold
    assert "USD" in balance
    assert "5 years" in duty
    assert "2031-01-05" in duty
    vault.hold(person, "", 2)
    assert len((await subject_data(books, KINDS, person)).obstacles(5, LATER)) == 1


@pytest.mark.control("GDPR 15", "a data subject can be shown all data stored about them")
async def test_everything_is_shown_to_him(bank, vault):
    books, erika, _ = bank
    [person] = vault.meant("de89370400440532013000")
    known = await subject_data(books, KINDS, person)
    document = document_of(known, 5, LATER)
    said = [each.get("reference") for each in document["records"]["references"]]
    assert said == ["Mustermann, Miete", "Rückzahlung an Erika"]
    assert document["accounts"][0]["account"] == erika.account.hex()
    assert document["may_be_erased"]
    text = "\n".join(lines_of(known, 5, LATER))
    assert "Erika rief an" in text
    assert "may be erased" in text


async def test_an_erasure_that_was_cut_short_is_finished_by_the_next(bank, vault):
    books, _, _ = bank

    def fails(*_):
        raise OperationalError("the disk is full")

    [person] = vault.meant("Erika Mustermann")
    subject = (await subject_data(books, KINDS, person)).subject
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(vault, "drop_secrets", fails)
        with pytest.raises(OperationalError):
            await erase(books, KINDS, subject, wait_s=0)
    assert vault.meant("Erika Mustermann") == [person]
    assert (await erase(books, KINDS, subject, wait_s=0))[0] == 2
    assert len(vault.tokens("x", "reference")) == 1


@pytest.mark.parametrize("messages", [0, 1])
async def test_records_shared_with_a_person_under_a_legal_hold_block_the_erasure(
    bank, vault, messages
):
    """Erika wrote one reference on a payment to Max, and he wrote one on a payment to her."""
    books, _, _ = bank
    [erika], [max_] = vault.meant("Erika Mustermann"), vault.meant("Max Muster")
    await books.database.keep(link, "iso", [(erika, b"m"), (max_, b"m")] * messages)
    subject = (await subject_data(books, KINDS, erika)).subject
    vault.hold(max_, "Amtsgericht, 7 C 1/26", 1)  # after the check, before the erasure
    before = await subject_data(books, KINDS, max_)

    with pytest.raises(OperationalError, match=f"{2 + messages} records are shared"):
        await erase(books, KINDS, subject, wait_s=0)
    assert await subject_data(books, KINDS, max_) == before
    document = document_of(await subject_data(books, KINDS, erika), 5, LATER)
    assert not document["may_be_erased"]
    assert "Amtsgericht" not in json.dumps(document)

    vault.hold(max_, "", 2)
    await erase(books, KINDS, subject, wait_s=0)
    assert vault.meant("Erika Mustermann") == []


async def test_a_hold_on_an_unrelated_person_does_not_block_but_a_late_own_hold_does(bank, vault):
    books, _, _ = bank
    [erika] = vault.meant("Erika Mustermann")
    vault.hold(vault.person("iban:DE1", "account:" + "ab" * 20), "another case", 1)
    known = await subject_data(books, KINDS, erika)
    assert known.obstacles(5, LATER) == []
    vault.hold(erika, "her case", 2)
    with pytest.raises(OperationalError, match="her case"):
        await erase(books, KINDS, known.subject, wait_s=0)
