"""A wrong directory entry merges two people, and its correction separates them."""

import json
from datetime import date
from itertools import count

import pytest

from tallystick.cli.personal_data.report import document_of
from tallystick.cli.record_kinds import KINDS
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books import payee_directory, person_separation
from tallystick.services.books.erasure import erase, subject_data
from tallystick.services.books.store import notes, payment_references
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.personal_data import person_keys
from tallystick.services.personal_data.identifiers import account_mark, iban_mark
from tests.books.customers import BANK
from tests.books.keys import share_one_key
from tests.books.ledgers import ALDER, Town, filled_books

HERS, HIS, OTHER = "DE89370400440532013000", "GB82WEST12345698765432", "DE02120300000000202051"
ANNA, MAX = "Anna Sample", "Max Sample"


class Office:
    """A clerk's view of the books."""

    def __init__(self, books, anna, max_, spare):
        self.books, self.vault = books, books.keys
        self.anna, self.max, self.spare = anna.account, max_.account, spare.account
        self._clock = count(1_000, 1_000)

    async def enter(self, name, iban, account):
        typed = [{"name": name, "iban": iban, "account": account.hex()}]
        added = await payee_directory.put(self.books, BANK, typed, next(self._clock), replace=True)
        assert added.added == 1

    async def remove(self, name):
        (found,) = await self.books.ask(payee_directory.match_payees, BANK, [name])
        await payee_directory.remove(self.books, BANK, found.payees[0].entry.id, next(self._clock))

    async def known(self, typed):
        for each in self.vault.meant(typed):
            await person_separation.apply_corrections(self.books, KINDS, each)
        (person,) = self.vault.meant(typed)
        return await subject_data(self.books, KINDS, person)

    async def export(self, typed) -> str:
        return json.dumps(document_of(await self.known(typed), 0, date(2040, 1, 1))).lower()


@pytest.fixture
async def office(database, vault):
    town = Town()
    holders = [town.open(ALDER) for _ in range(3)]
    return Office(await filled_books(database, town, vault), *holders)


async def assert_apart(office):
    his, hers = await office.export(office.max.hex()), await office.export(ANNA)
    assert not any(each in his for each in ("anna", HERS.lower(), office.anna.hex()))
    assert not any(each in hers for each in ("max", HIS.lower(), office.max.hex()))


@pytest.mark.parametrize("format_1", [False, True], ids=["own keys", "one shared key"])
async def test_each_keeps_their_own_records_after_the_other_is_erased(office, format_1):
    books, vault = office.books, office.vault
    if format_1:
        accounts = map(account_mark, (office.max, office.anna))
        share_one_key(vault, iban_mark(HIS), iban_mark(HERS), *accounts)
    await office.enter(MAX, HIS, office.max)
    await office.enter(ANNA, HERS, office.max)
    await office.enter(ANNA, HERS, office.anna)
    for account, text in ((office.anna, "hers"), (office.max, "his own")):
        await books.database.keep(
            payment_references.store_references, vault, [((account, bytes(32)), text)], 1
        )
        await books.database.keep(notes.write, vault, BANK, account, None, text, 1)
        app = Viewer("token:app", accounts=frozenset({account}))
        await books.database.keep(
            subscriptions.add, vault, app, "https://hooks.example/", None, 0, 1
        )
    assert vault.meant(HERS) == vault.meant(HIS)

    await assert_apart(office)
    before = await office.known(ANNA)
    counts = {kind: len(records) for kind, records in before.records.items() if records}
    assert counts == {"references": 1, "notes": 1, "webhooks": 1, "payees": 2}
    await erase(books, KINDS, (await office.known(MAX)).subject, wait_s=0)
    assert await office.known(ANNA) == before


async def test_a_wrong_entry_without_an_iban_leaves_no_name_behind(office):
    await office.enter(MAX, HIS, office.max)
    await office.enter(ANNA, "", office.max)
    await office.enter(ANNA, "", office.anna)
    await assert_apart(office)


async def test_a_wrong_entry_that_is_only_removed_also_separates(office):
    await office.enter(MAX, HIS, office.max)
    await office.enter(ANNA, HERS, office.max)
    await office.remove(ANNA)
    await assert_apart(office)


async def test_the_owner_of_the_account_may_be_entered_after_the_correction(office):
    await office.enter(ANNA, HERS, office.max)
    await office.enter(ANNA, HERS, office.anna)
    await office.enter(MAX, HIS, office.max)
    await assert_apart(office)


async def test_a_former_account_and_a_former_name_stay_with_the_customer(office):
    await office.enter(ANNA, HERS, office.spare)
    await office.enter(ANNA, HERS, office.anna)
    await office.enter("Anna Married", HERS, office.anna)
    await office.enter("Anna Married", OTHER, office.anna)
    subject = (await office.known(ANNA)).subject
    assert set(subject.accounts) == {office.anna, office.spare}
    assert {iban_mark(OTHER), "name:anna married"} <= set(subject.marks)


async def test_a_legal_hold_stays_with_the_person_on_whom_it_was_placed(office):
    await office.enter(MAX, HIS, office.max)
    office.vault.hold(office.vault.meant(MAX)[0], "his case", 1)
    await office.enter(ANNA, HERS, office.max)
    await office.enter(ANNA, HERS, office.anna)
    assert (await office.known(ANNA)).hold is None
    assert (await office.known(MAX)).hold == ("his case", 1)


async def test_an_interrupted_separation_is_completed_by_the_next_command(office, monkeypatch):
    await office.enter(MAX, HIS, office.max)
    await office.enter(ANNA, HERS, office.max)
    await office.enter(ANNA, HERS, office.anna)
    with monkeypatch.context() as patch:
        patch.setattr(person_keys, "regroup", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            await office.known(ANNA)
    await assert_apart(office)


async def test_the_officer_splits_off_an_account_whose_owner_is_in_no_directory(office):
    async def split_off():
        (person,) = office.vault.meant(ANNA)
        await person_separation.separate(office.books, KINDS, person, {account_mark(office.max)})

    await office.enter(ANNA, HERS, office.max)
    with pytest.raises(OperationalError, match="still links"):
        await split_off()
    await office.enter(ANNA, HERS, office.anna)
    await split_off()
    await assert_apart(office)
