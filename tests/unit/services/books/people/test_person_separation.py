"""A wrong directory entry merges two people, and its correction separates them."""

import json
from datetime import date
from itertools import count

import pytest

from tallystick.cli.personal_data.report import subject_data_to_json
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.people import payee_directory, person_separation
from tallystick.services.books.people.erasure import erase_subject, load_subject_data
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.database.store import notes, payment_references
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data import person_keys
from tallystick.services.personal_data.identifiers import iban_identifier, ledger_account_identifier
from tests.books.customers import BANK_VIEWER
from tests.books.keys import share_one_key
from tests.books.ledgers import ALDER, FakeLedger, load_books

ANNA_IBAN, MAX_IBAN, OTHER_IBAN = (
    "DE89370400440532013000",
    "GB82WEST12345698765432",
    "DE02120300000000202051",
)
ANNA, MAX = "Anna Sample", "Max Sample"


class Clerk:
    """A clerk's view of the books."""

    def __init__(self, books, anna, max_, spare):
        self.books, self.vault = books, books.keys
        self.anna, self.max, self.spare = anna.account, max_.account, spare.account
        self._clock = count(1_000, 1_000)

    async def add_payee(self, name, iban, account):
        entries = [{"name": name, "iban": iban, "account": account.hex()}]
        result = await payee_directory.add_payees(
            self.books, BANK_VIEWER, entries, next(self._clock), replace=True
        )
        assert result.added == 1

    async def remove(self, name):
        (match,) = await self.books.run_query(payee_directory.match_payees, BANK_VIEWER, [name])
        await payee_directory.remove_payee(
            self.books, BANK_VIEWER, match.payees[0].entry.id, next(self._clock)
        )

    async def get_subject_data(self, typed):
        for candidate in self.vault.search_persons(typed):
            await person_separation.separate_corrected_people(self.books, KINDS, candidate)
        (person,) = self.vault.search_persons(typed)
        return await load_subject_data(self.books, KINDS, person)

    async def export(self, typed) -> str:
        return json.dumps(
            subject_data_to_json(await self.get_subject_data(typed), 0, date(2040, 1, 1))
        ).lower()


@pytest.fixture
async def clerk(database, vault):
    ledger = FakeLedger()
    holders = [ledger.open(ALDER) for _ in range(3)]
    return Clerk(await load_books(database, ledger, vault), *holders)


async def assert_separated(service_dir):
    max_export, anna_export = (
        await service_dir.export(service_dir.max.hex()),
        await service_dir.export(ANNA),
    )
    assert not any(
        text in max_export for text in ("anna", ANNA_IBAN.lower(), service_dir.anna.hex())
    )
    assert not any(text in anna_export for text in ("max", MAX_IBAN.lower(), service_dir.max.hex()))


@pytest.mark.parametrize("format_1", [False, True], ids=["own keys", "one shared key"])
async def test_erasing_one_person_keeps_others_records(clerk, format_1):
    books, vault = clerk.books, clerk.vault
    if format_1:
        accounts = map(ledger_account_identifier, (clerk.max, clerk.anna))
        share_one_key(vault, iban_identifier(MAX_IBAN), iban_identifier(ANNA_IBAN), *accounts)
    await clerk.add_payee(MAX, MAX_IBAN, clerk.max)
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.max)
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.anna)
    for account, text in ((clerk.anna, "hers"), (clerk.max, "his own")):
        await books.database.write_durably(
            payment_references.store_references, vault, [((account, bytes(32)), text)], 1
        )
        await books.database.write_durably(
            notes.add_note, vault, BANK_VIEWER, account, None, text, 1
        )
        app_viewer = Viewer("token:app", accounts=frozenset({account}))
        await books.database.write_durably(
            subscriptions.create_webhook, vault, app_viewer, "https://hooks.example/", None, 0, 1
        )
    assert vault.search_persons(ANNA_IBAN) == vault.search_persons(MAX_IBAN)

    await assert_separated(clerk)
    anna_data = await clerk.get_subject_data(ANNA)
    counts = {kind: len(records) for kind, records in anna_data.records.items() if records}
    assert counts == {"references": 1, "notes": 1, "webhooks": 1, "payees": 2}
    await erase_subject(books, KINDS, (await clerk.get_subject_data(MAX)).subject)
    assert await clerk.get_subject_data(ANNA) == anna_data


async def test_correcting_entry_without_iban_removes_old_name(clerk):
    await clerk.add_payee(MAX, MAX_IBAN, clerk.max)
    await clerk.add_payee(ANNA, "", clerk.max)
    await clerk.add_payee(ANNA, "", clerk.anna)
    await assert_separated(clerk)


async def test_removing_wrong_entry_separates_merged_data_subjects(clerk):
    await clerk.add_payee(MAX, MAX_IBAN, clerk.max)
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.max)
    await clerk.remove(ANNA)
    await assert_separated(clerk)


async def test_account_owner_can_be_added_after_correction(clerk):
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.max)
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.anna)
    await clerk.add_payee(MAX, MAX_IBAN, clerk.max)
    await assert_separated(clerk)


async def test_former_account_and_name_stay_with_customer(clerk):
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.spare)
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.anna)
    await clerk.add_payee("Anna Married", ANNA_IBAN, clerk.anna)
    await clerk.add_payee("Anna Married", OTHER_IBAN, clerk.anna)
    subject = (await clerk.get_subject_data(ANNA)).subject
    assert set(subject.accounts) == {clerk.anna, clerk.spare}
    assert {iban_identifier(OTHER_IBAN), "name:anna married"} <= set(subject.identifiers)


async def test_legal_hold_stays_with_original_person(clerk):
    await clerk.add_payee(MAX, MAX_IBAN, clerk.max)
    clerk.vault.set_legal_hold(clerk.vault.search_persons(MAX)[0], "his case", 1)
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.max)
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.anna)
    assert (await clerk.get_subject_data(ANNA)).hold is None
    assert (await clerk.get_subject_data(MAX)).hold == ("his case", 1)


async def test_next_command_completes_interrupted_separation(clerk, monkeypatch):
    await clerk.add_payee(MAX, MAX_IBAN, clerk.max)
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.max)
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.anna)
    with monkeypatch.context() as patch:
        patch.setattr(person_keys, "regroup_people", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            await clerk.get_subject_data(ANNA)
    await assert_separated(clerk)


async def test_officer_can_split_off_unlisted_account(clerk):
    async def split_off():
        (person,) = clerk.vault.search_persons(ANNA)
        await person_separation.separate_person(
            clerk.books, KINDS, person, {ledger_account_identifier(clerk.max)}
        )

    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.max)
    with pytest.raises(OperationalError, match="still links"):
        await split_off()
    await clerk.add_payee(ANNA, ANNA_IBAN, clerk.anna)
    await split_off()
    await assert_separated(clerk)
