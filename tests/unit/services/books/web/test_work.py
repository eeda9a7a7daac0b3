"""Holds and cases appear on the first page of those who can decide them, who sign as themselves."""

import pytest
from lxml import html

from tallystick.network.wire.transactions.controls import RestrictionFlag
from tests.books.gateway_bank import open_gateway_bank
from tests.books.ledgers import ALDER
from tests.books.page_client import PageClient


@pytest.fixture
def gateway(tmp_path, url):
    with open_gateway_bank(tmp_path, url) as gateway:
        gateway.bank.name(gateway.bank.reviewer, "Carla Diaz")
        yield gateway


def sign_in(gateway, name, scopes="compliance"):
    token = gateway.harness.token(f"read:own submit {scopes}", ALDER, sub=name)
    return PageClient(gateway.harness).sign_in(token)


def test_hold_waits_for_reviewers_until_a_hit_makes_it_a_case(gateway):
    bank, payer = gateway.bank, gateway.bank.customer()
    held = gateway.ledger.make_holdable_payment(payer, gateway.birch, 7_00)
    gateway.seal(bank.scenario.make_restriction(bank.reviewer, payer, RestrictionFlag.REVIEW), held)
    bank.name(payer, "Tavrik Olmusen")
    path = f"/waiting/{bank.scenario.digest(held).hex()}"
    carla, omar = sign_in(gateway, "carla.diaz@alder.example"), sign_in(gateway, "Omar")
    approver = sign_in(gateway, "Ben", scopes="")
    assert path in carla.open("/").links("/waiting/")
    assert f'"{bank.reviewer.account.hex()}" selected' in carla.open(path).html
    confirmation = carla.send(path, account=bank.reviewer.account.hex(), verdict="let-go").text
    assert "From Tavrik Olmusen" in confirmation
    assert "Sign as Carla Diaz" in confirmation

    bank.publish("OLMUSEN, Tavrik")
    case = bank.find_hit("Tavrik Olmusen")[0]
    assert path not in carla.open("/").links("/waiting/")
    assert case in omar.open("/").links("/cases/")
    carla.send(case, action="assign", me="yes")
    assert case in carla.open("/").links("/cases/")
    assert case not in omar.open("/").links("/cases/")
    assert "Nothing needs your decision" in approver.open("/").text


def test_frozen_customer_is_not_taken_for_the_account_for_blocked_funds(gateway):
    bank = gateway.bank
    blocked, funded, named = (gateway.ledger.open(ALDER, tier=3) for _ in range(3))
    gateway.fund(funded, 1_00)
    bank.name(named, "Greta Holm")
    user = sign_in(gateway, "Omar")
    for holder in (blocked, funded, named):
        gateway.seal(bank.scenario.make_restriction(bank.root, holder, RestrictionFlag.NO_DEBITS))
        gateway.fund(holder, 1_00)
        label = "Blocked funds" if holder is blocked else "Customer account"
        page = user.open(f"/accounts/{holder.account.hex()}")
        assert f"{label} {holder.account.hex()}" in page.text
        assert holder.account.hex() not in page.lead


def test_case_is_opened_and_found_by_the_holders_name(gateway):
    gateway.bank.name(gateway.bank.customer(), "Greta Holm")
    user = sign_in(gateway, "Omar")
    case = user.send("/cases", account="greta holm", text="A tip.").headers["location"]
    assert user.open("/cases?account=Greta+Holm").links("/cases/") == [case]


def test_each_role_has_its_own_tabs_and_first_page(gateway):
    for scopes, expected_tabs in {
        "submit compliance": "Your work, Compliance, Cases, Customers, Payments",
        "submit": "Treasury, Approvals, Payments, Pay, Pending, Accounts, Payees",
        "": "Treasury, Payments, Pending, Accounts",
    }.items():
        token = gateway.harness.token(f"read:own {scopes}", ALDER)
        user = PageClient(gateway.harness).sign_in(token)
        page = user.open("/")
        tabs = html.fromstring(page.html).xpath("//*[@id='tabs']/a/text()")
        assert ", ".join(tabs) == expected_tabs
        assert ("Available funds" in page.text) == (tabs[0] == "Treasury")
        assert "Available funds" in user.open("/treasury").text
        assert page.links("/rules") == ["/rules"]


def test_payment_form_offers_only_accounts_that_can_pay(gateway):
    bank, user = gateway.bank, sign_in(gateway, "Tara", scopes="")
    customer, blocked = bank.customer(), gateway.ledger.open(ALDER, tier=3)
    gateway.seal(bank.scenario.make_restriction(bank.root, blocked, RestrictionFlag.NO_DEBITS))
    gateway.fund(blocked, 1_00)
    gateway.fund(bank.reviewer, 1_00)

    def read_payer_field(query=""):
        return html.fromstring(user.open(f"/pay{query}").html).get_element_by_id("payer")

    offered = set(map(bytes.fromhex, read_payer_field().value_options))
    assert {gateway.settlement.account, bank.root.account, customer.account} <= offered
    assert not {bank.reviewer.account, bank.scenario.attester.account, blocked.account} & offered
    # A link must not fall back to another payer.
    assert read_payer_field(f"?payer={blocked.account.hex()}").value == blocked.account.hex()
