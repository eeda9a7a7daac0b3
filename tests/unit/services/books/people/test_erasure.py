"""After a data subject is erased, their data cannot be found in anything that the books service
stores or emits.
"""

import json
import sqlite3
from contextlib import closing
from datetime import date

import pytest

from tallystick.cli.personal_data.report import format_subject_data, subject_data_to_json
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.people.erasure import erase_subject, load_subject_data
from tallystick.services.database.cache.local_cache import QueryCache
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.account_history import history
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.payments import list_payments
from tallystick.services.database.store import notes, payment_references
from tallystick.services.personal_data.tables import link_records
from tallystick.services.relay.cloud_events import common_headers, encode_event, format_event_source
from tallystick.services.relay.event_reader import BooksSource
from tallystick.services.relay.event_reader import EventFilter as RelayWanted
from tallystick.services.sql.connections import open_database
from tests.books.customers import BANK_VIEWER, build_books_with_two_customers
from tests.books.purges import purge_now

TOPIC = RelayWanted(None, for_bank=True)
LATER = date(2032, 1, 1)


class FakeSharedCache:
    """A fake shared cache that keeps its values unencrypted."""

    def __init__(self):
        self.values = {}

    def get(self, question):
        return self.values.get(question)

    def put(self, key, value):
        self.values[key] = value


@pytest.fixture
async def bank(database, vault):
    """A bank with the customers Erika and Max. Both have paid, and Erika has emptied her
    account.
    """
    books, erika, max_ = await build_books_with_two_customers(database, vault)
    books.cache = QueryCache(shared=FakeSharedCache())
    return books, erika, max_


TRACES = ("Mustermann", "mustermann", "Erika", "erika", "DE89370400440532013000")


def back_up_store(folder):
    """Copy the store, as a nightly backup would."""
    store, backup = sqlite3.connect(folder / "books.sqlite"), sqlite3.connect(folder / "old.sqlite")
    with closing(store), closing(backup):
        store.backup(backup)


def find_traces(*contents: bytes) -> list[str]:
    return [trace for trace in TRACES if any(trace.encode() in content for content in contents)]


@pytest.mark.control(
    "GDPR 17",
    "an erased data subject appears in no database, log, cache, topic, backup or log file",
)
async def test_erasure_removes_all_data_of_subject_and_keeps_other_subjects(
    bank, vault, url, tmp_path, capfd
):
    books, erika, max_ = bank
    if url.startswith("sqlite"):
        back_up_store(tmp_path)
    for query in (
        PaymentQuery(),
        PaymentQuery(id="Mustermann, Miete"),
        PaymentQuery(id="rückzahlung an erika"),
    ):
        assert (await books.run_query(list_payments, BANK_VIEWER, query)).lines
    await books.run_query(history, BANK_VIEWER, erika.account, PaymentQuery())
    tokens = vault.search_tokens("mustermann, miete", "reference")
    assert find_traces(*(path.read_bytes() for path in tmp_path.iterdir())) == []

    [person] = vault.search_persons("Erika Mustermann")
    data = await load_subject_data(books, KINDS, person)
    assert data.find_erasure_blockers(5, LATER) == []
    keys, erased_counts = await erase_subject(books, KINDS, data.subject)
    assert (
        keys,
        erased_counts["references"],
        erased_counts["notes"],
        erased_counts["webhooks"],
    ) == (2, 2, 1, 1)

    for identifier in ("Erika Mustermann", "DE89 3704 0044 0532 0130 00", erika.account.hex()):
        assert vault.search_persons(identifier) == []
    references = [
        line.reference
        for line in (await books.run_query(list_payments, BANK_VIEWER, PaymentQuery())).lines
    ]
    assert [reference for reference in references if reference] == ["Gebühr Max"]
    assert [
        note.text
        for note in await books.database.read(
            notes.list_notes, vault, BANK_VIEWER, max_.account, None
        )
    ] == ["Max rief an"]
    await purge_now(books)
    page = await books.run_query(list_payments, BANK_VIEWER, PaymentQuery(id="gebühr max"))
    assert len(page.lines) == 1, "others are still found under the new secret"
    assert vault.search_tokens("mustermann, miete", "reference") != tokens

    files = [path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()]
    assert len(files) >= 2
    assert find_traces(*files) == []
    assert books.cache._entries
    published = await BooksSource(books.database, books.genesis, TOPIC).read_events_after(
        LedgerPosition(0, 0), 100
    )
    headers = common_headers(format_event_source(1, "books"))
    messages = [encode_event(event, headers).value for event in published.events]
    assert len(messages) > 5
    assert find_traces(*messages) == []
    logs = "".join(capfd.readouterr())
    cached = json.dumps([repr(books.cache._entries), repr(books.cache._shared.values), logs])
    assert find_traces(cached.encode()) == []


@pytest.mark.control(
    "GDPR 17", "an old backup stays readable for other data subjects, but not for an erased one"
)
async def test_old_backup_is_unreadable_only_for_erased_subject(bank, vault, tmp_path, url):
    if not url.startswith("sqlite"):
        pytest.skip("the copy is a file")
    books, erika, max_ = bank
    back_up_store(tmp_path)
    [person] = vault.search_persons("Erika Mustermann")
    await erase_subject(books, KINDS, (await load_subject_data(books, KINDS, person)).subject)
    await purge_now(books)
    old_database = open_database(f"sqlite:///{tmp_path}/old.sqlite")
    payment_keys = [(erika.account, b"\1" * 32), (max_.account, b"\3" * 32)]
    assert list(
        (await old_database.read(payment_references.load_references, vault, payment_keys)).values()
    ) == ["Gebühr Max"]
    assert (
        await old_database.read(
            payment_references.find_payments_by_reference, vault, "Mustermann, Miete"
        )
        == []
    )
    await old_database.close()


@pytest.mark.control(
    "AML keep",
    "erasure is refused while a retention obligation applies, and the obligation is reported",
)
async def test_legal_hold_balance_and_retention_are_reported_as_blocking_erasure(bank, vault):
    books, _, _ = bank
    [person] = vault.search_persons("Max Muster")
    vault.set_legal_hold(person, "Amtsgericht, 7 C 1/26", 1)
    data = await load_subject_data(books, KINDS, person)
    hold, balance, retention = data.find_erasure_blockers(5, date(2026, 6, 1))
    assert "Amtsgericht" in hold
    assert "USD" in balance
    assert "5 years" in retention
    assert "2031-01-05" in retention
    vault.set_legal_hold(person, "", 2)
    assert len((await load_subject_data(books, KINDS, person)).find_erasure_blockers(5, LATER)) == 1


@pytest.mark.control("GDPR 15", "a data subject can be shown all data stored about them")
async def test_subject_report_includes_all_stored_data(bank, vault):
    books, erika, _ = bank
    [person] = vault.search_persons("de89370400440532013000")
    data = await load_subject_data(books, KINDS, person)
    document = subject_data_to_json(data, 5, LATER)
    references = [record.get("reference") for record in document["records"]["references"]]
    assert references == ["Mustermann, Miete", "Rückzahlung an Erika"]
    assert document["accounts"][0]["account"] == erika.account.hex()
    assert document["may_be_erased"]
    text = "\n".join(format_subject_data(data, 5, LATER))
    assert "Erika rief an" in text
    assert "may be erased" in text


async def test_interrupted_erasure_is_completed_on_retry(bank, vault):
    books, _, _ = bank

    def raise_disk_full(*_):
        raise OperationalError("the disk is full")

    [person] = vault.search_persons("Erika Mustermann")
    subject = (await load_subject_data(books, KINDS, person)).subject
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(vault, "destroy_keys", raise_disk_full)
        with pytest.raises(OperationalError):
            await erase_subject(books, KINDS, subject)
    assert vault.search_persons("Erika Mustermann") == [person]
    assert (await erase_subject(books, KINDS, subject))[0] == 2
    assert len(vault.search_tokens("x", "reference")) == 1


@pytest.mark.parametrize("messages", [0, 1])
async def test_records_shared_with_held_subject_block_erasure(bank, vault, messages):
    """Erika wrote one reference on a payment to Max, and he wrote one on a payment to her."""
    books, _, _ = bank
    [erika], [max_] = vault.search_persons("Erika Mustermann"), vault.search_persons("Max Muster")
    await books.database.write_durably(
        link_records, "iso", [(erika, b"m"), (max_, b"m")] * messages
    )
    subject = (await load_subject_data(books, KINDS, erika)).subject
    vault.set_legal_hold(max_, "Amtsgericht, 7 C 1/26", 1)  # after the check, before the erasure
    before = await load_subject_data(books, KINDS, max_)

    with pytest.raises(OperationalError, match=f"{2 + messages} records are shared"):
        await erase_subject(books, KINDS, subject)
    assert await load_subject_data(books, KINDS, max_) == before
    document = subject_data_to_json(await load_subject_data(books, KINDS, erika), 5, LATER)
    assert not document["may_be_erased"]
    assert "Amtsgericht" not in json.dumps(document)

    vault.set_legal_hold(max_, "", 2)
    await erase_subject(books, KINDS, subject)
    assert vault.search_persons("Erika Mustermann") == []


async def test_only_own_legal_hold_blocks_erasure(bank, vault):
    books, _, _ = bank
    [erika] = vault.search_persons("Erika Mustermann")
    vault.set_legal_hold(
        vault.get_or_create_person("iban:DE1", "account:" + "ab" * 20), "another case", 1
    )
    data = await load_subject_data(books, KINDS, erika)
    assert data.find_erasure_blockers(5, LATER) == []
    vault.set_legal_hold(erika, "her case", 2)
    with pytest.raises(OperationalError, match="her case"):
        await erase_subject(books, KINDS, data.subject)
