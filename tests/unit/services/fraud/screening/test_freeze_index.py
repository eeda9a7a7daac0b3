"""A batch decrypts only its own parties' freezes, and misses none of them."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tallystick.services.books.people.person_separation import separate_person
from tallystick.services.compliance.cases.customer_freezes import freeze_customer
from tallystick.services.compliance.restores.reopening import reopen_decisions
from tallystick.services.compliance.screening import hits
from tallystick.services.compliance.stops.erasure import SCREENING_RECORDS
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen, read_payment_parties
from tallystick.services.personal_data import vault
from tests.books.hub_customers import ERIKA, MAX, serve_hub_bank
from tests.books.ledgers import ALDER
from tests.books.reviewers import clear_signed

FIRST, SECOND = f"iban:{ERIKA[1]}", f"iban:{MAX[1]}"


@pytest.fixture
def bank(tmp_path):
    with serve_hub_bank(tmp_path) as bank:
        yield bank


def write(bank, *arguments, **options):
    return bank.harness.run(bank.database.write_durably(*arguments, **options))


def freeze(bank, *marks):
    person = bank.vault.get_or_create_person(*marks)
    order = {"name": "", "author": "operator", "reason": "Court order.", "now_ms": 1}
    return write(bank, freeze_customer, bank.vault, ALDER, person, **order)


def is_frozen(bank, mark, is_incoming=False):
    payment = PaymentToScreen(b"", ALDER, bank.birch.account, bytes(32), (), "USD", 1, is_incoming)
    creditor = hits.ScreenedParty("Anyone", "creditor", mark)
    request = SimpleNamespace(key=payment.request_key, parties=[creditor])
    query = bank.books.run_query(
        read_payment_parties, bank.vault, ALDER, [payment], None, None, [request]
    )
    (parties,) = bank.harness.run(query)
    return hits.FROZEN_CUSTOMER in {party.role for party in parties}


def test_freezes_of_other_customers_are_decrypted_once(bank, monkeypatch):
    for number in range(20):
        freeze(bank, f"number:BANKDEFF/{number}")
    assert not is_frozen(bank, FIRST)
    freeze(bank, SECOND)
    monkeypatch.setattr(vault, "_decrypt_record", decrypt := Mock(wraps=vault._decrypt_record))
    assert (is_frozen(bank, FIRST), decrypt.call_count) == (False, 1)
    assert (is_frozen(bank, FIRST, is_incoming=True), decrypt.call_count) == (False, 1)
    assert (is_frozen(bank, SECOND), decrypt.call_count) == (True, 2)


def test_next_batch_sees_a_freeze_a_clearance_and_a_restore(bank):
    hit_id = freeze(bank, FIRST)
    assert (is_frozen(bank, FIRST), is_frozen(bank, SECOND)) == (True, False)
    write(bank, clear_signed, bank.vault, ALDER, hit_id.hex(), 2)
    freeze(bank, SECOND)
    assert (is_frozen(bank, FIRST), is_frozen(bank, SECOND)) == (False, True)
    write(bank, reopen_decisions, bank.vault, 3)
    assert (is_frozen(bank, FIRST), is_frozen(bank, SECOND)) == (True, True)


def test_freeze_covers_other_spellings_but_no_other_bank(bank):
    bban = MAX[1][4:]
    freeze(bank, f"number:BANKDEFF/{bban}")
    for mark in SECOND, f"number:/{bban}", f"number:BANKDEFF500/{bban}":
        assert is_frozen(bank, mark)
    assert not is_frozen(bank, f"number:BANKFRPP/{bban}")


def test_freeze_covers_an_account_that_is_linked_later(bank):
    freeze(bank, FIRST)
    assert not is_frozen(bank, SECOND, is_incoming=True)
    bank.vault.get_or_create_person(FIRST, SECOND)
    assert is_frozen(bank, SECOND, is_incoming=True)


def test_freeze_keeps_an_account_that_is_separated_from_its_person(bank):
    freeze(bank, FIRST, SECOND)
    person = bank.vault.find_person(FIRST)
    bank.harness.run(separate_person(bank.books, [SCREENING_RECORDS], person, [SECOND]))
    assert (is_frozen(bank, FIRST), is_frozen(bank, SECOND)) == (True, True)
