"""A freeze covers both spellings of an account, and its rejections keep their customer."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tallystick.services.books.compliance.cases.customer_freezes import (
    find_frozen_payments,
    freeze_customer,
)
from tallystick.services.books.compliance.screening.hits import FROZEN_CUSTOMER
from tallystick.services.books.database.store.customer_payments import load_hub_customers
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen, read_payment_parties
from tallystick.services.iso.payment.customer_check import CustomerCheck
from tallystick.services.iso.payment.customer_restrictions import CustomerRestrictions
from tallystick.services.iso.payment.payment_processor import PaymentProcessor
from tallystick.services.iso.screening.named_parties import extract_parties
from tests.books.hub_customers import BAKER, ERIKA, MAX, OWN_AGENT, make_order, serve_hub_bank
from tests.books.ledgers import ALDER


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    with serve_hub_bank(tmp_path_factory.mktemp("frozen")) as bank:
        order = {"name": "", "author": "operator", "reason": "Court order.", "now_ms": 1}
        for mark in (f"iban:{ERIKA[1]}", f"number:BANKDEFF/{MAX[1][4:]}"):
            target = bank.vault, ALDER, bank.vault.get_or_create_person(mark)
            bank.harness.run(bank.database.write_durably(freeze_customer, *target, **order))
        yield bank


@pytest.mark.parametrize(
    ("account", "is_frozen"), [(ERIKA[1][4:], True), (MAX[1], True), (ERIKA[1][5:], False)]
)
def test_iban_and_bban_are_frozen_together(bank, account, is_frozen):
    run, query, customer = bank.harness.run, bank.books.run_query, ("Paul Roux", account)
    order = make_order(customer, 10)
    run(bank.check(order))
    assert bool(run(query(find_frozen_payments, bank.vault, ALDER, [order.id]))) is is_frozen
    credit = PaymentToScreen(b"", ALDER, bank.birch.account, order.id, (), "USD", 1, True)
    named = extract_parties(make_order(BAKER, 10, customer).message.canonical)
    request = SimpleNamespace(key=credit.request_key, parties=named)
    (parties,) = run(
        query(read_payment_parties, bank.vault, ALDER, [credit], None, None, [request])
    )
    assert (FROZEN_CUSTOMER in {party.role for party in parties}) is is_frozen


def test_rejected_instant_payment_is_recorded_for_its_customer(bank):
    run, order, stores = bank.harness.run, make_order(ERIKA, 10), (bank.books, bank.vault, ALDER)
    ledger = SimpleNamespace(
        customers=CustomerCheck(*stores, OWN_AGENT, bank.limits, lambda: 1),
        restrictions=CustomerRestrictions(None, *stores),
    )
    wallet = Mock(account=bank.settlement.account)
    processor = SimpleNamespace(_ledger=ledger, _wallet=wallet, _database=bank.database)
    payment = Mock(row=Mock(key=order.id), terms=Mock(deadline_ms=1), describe=lambda _: order)
    assert run(PaymentProcessor._apply_customer_limits(processor, [payment], [])) == []
    customers = run(bank.database.read(load_hub_customers, ALDER, [order.id]))
    assert [*customers.values()] == bank.vault.search_persons(ERIKA[1])
