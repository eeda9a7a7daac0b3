"""A freeze covers both spellings of an account, and its rejections keep their customer."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tallystick.hub.builders import build_iban
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Restrict
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.cases.customer_freezes import (
    find_frozen_payments,
    freeze_customer,
)
from tallystick.services.compliance.cases.customer_queries import CustomerFile
from tallystick.services.compliance.screening.hits import FROZEN_CUSTOMER
from tallystick.services.database.store.customer_payments import load_hub_customers
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen, read_payment_parties
from tallystick.services.iso.payment.customer_check import CustomerCheck
from tallystick.services.iso.payment.customer_restrictions import CustomerRestrictions
from tallystick.services.iso.payment.payment_processor import PaymentProcessor
from tallystick.services.iso.payment.routing import DirectoryRouter
from tallystick.services.iso.screening.named_parties import extract_parties
from tallystick.services.personal_data.identifiers import iter_same_accounts
from tallystick.services.sql.connections import _IS_PRIMARY_REQUIRED
from tests.books.hub_customers import BAKER, ERIKA, MAX, OWN_AGENT, make_order, serve_hub_bank
from tests.books.ledgers import ALDER
from tests.books.page_client import PageClient


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    with serve_hub_bank(tmp_path_factory.mktemp("frozen")) as bank:
        order = {"name": "", "author": "operator", "reason": "Court order.", "now_ms": 1}
        for mark in (f"iban:{ERIKA[1]}", f"number:BANKDEFF/{MAX[1][4:]}"):
            target = bank.vault, ALDER, bank.vault.get_or_create_person(mark)
            bank.harness.run(bank.database.write_durably(freeze_customer, *target, **order))
        bank.harness.run(bank.screening.name(bank.birch, *BAKER))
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


@pytest.mark.parametrize("has_iban", [True, False])
def test_ledger_restriction_stops_the_spelling_that_the_directory_lacks(bank, has_iban):
    holder, bban = bank.checking if has_iban else bank.savings, f"37040044{has_iban:010}"
    run, iban = bank.harness.run, build_iban("DE", bban)
    entry = {"iban": iban} if has_iban else {"bic": "BANKDEFF", "number": bban}
    run(bank.screening.name(holder, "Ines Kolb", **entry))
    orders = [make_order(("I. Kolb", text), 10) for text in (bban if has_iban else iban, bban[1:])]
    run(bank.check(*orders))
    fields = {"whole_customer": False, "by_authority": False, "reference": ZERO, "lift": 0}
    bank.change(Restrict, holder=holder.account, add=int(RestrictionFlag.NO_DEBITS), **fields)
    run(bank.catch_up())
    ids = [order.id for order in orders]
    frozen = run(bank.books.run_query(find_frozen_payments, bank.vault, ALDER, ids))
    assert frozen == {ids[0]: {holder.account}}
    router = DirectoryRouter(bank.books, bank.vault, ALDER, int, OWN_AGENT)
    routes = run(router.resolve_routes([order.message for order in orders]))
    assert [route.customer for route in routes] == [holder.account, None]


def test_customer_page_reads_the_freeze_from_the_primary(bank, monkeypatch):
    read, requires_primary = bank.books.run_query, {}

    async def record_read(*args, **kwargs):
        result = await read(*args, **kwargs)
        requires_primary[type(result)] = _IS_PRIMARY_REQUIRED.get()
        return result

    bank.harness.run(bank.check(make_order(ERIKA, 10)))
    monkeypatch.setattr(bank.books, "run_query", record_read)
    officer = PageClient(bank.harness).sign_in(bank.harness.token("read:own compliance", ALDER))
    page = officer.open(f"/customers/{bank.vault.search_persons(ERIKA[1])[0].hex()}")
    assert "The freeze is being applied" in page.text
    assert requires_primary[CustomerFile]


def test_equal_numbers_at_different_banks_are_different_accounts():
    same = ["number:BANKDEFF500/17", "number:/17", "iban:DE0017"]
    others = ["number:BANKFRPP/17", "number:DEBLZ50010517/17", "number:BANKDEFF/170", "name:17"]
    assert [*dict(iter_same_accounts(same + others, ["number:BANKDEFF/17"]))] == same
    assert not [*iter_same_accounts(["iban:AT0017"], ["iban:DE0017"])]
