"""Sanctioned money stays blocked in both directions, while the root keys are offline."""

from itertools import permutations

from eth_account import Account

from localnet.hub_messages import Order
from localnet.payment_hub import Status
from localnet.production import ProductionNetwork
from localnet.production_bank import LISTED_PERSON
from localnet.waiting import wait_until
from tests.books.approvers import sign_form_with_key
from tests.production.cases import (
    decide,
    find_open_hit,
    hold_back,
    read_blocked_minor,
    wait_until_blocked,
)
from tests.production.pages import connect_to_books, sign_in


def assert_no_reason(production: ProductionNetwork, order: Order, blocking_bank=None) -> None:
    """Only the hub of a bank that blocks its own customer's funds learns that it does."""
    for bank in production.banks:
        folders = ("out", "booked", "received")
        messages = [item for name in folders for item in bank.hub.find_messages(name, order.uetr)]
        text = b"".join(message.content for message in messages).decode().lower()
        found = [word for word in ("sanction", "screen", "blocked", "rr04") if word in text]
        assert found == (["blocked"] if bank is blocking_bank else [])
        assert [
            name for name in (order.debtor.name, LISTED_PERSON) if name in bank.read_log()
        ] == []
        for path in ("/v1/restrictions", "/v1/payments", "/v1/cases"):
            assert (
                connect_to_books(bank).call("GET", path, token=bank.party.token("hub")).status
                == 403
            )


def test_confirmed_outgoing_payment_is_blocked_and_cannot_be_recalled(production):
    payer, payee = production.banks
    blocked_minor = read_blocked_minor(payer)
    order = payer.hub.send(payer.hub.new_customer(), payee.hub.new_customer(LISTED_PERSON), "31.00")
    payer.hub.wait_for_status(order, "PDNG")
    hit = find_open_hit(payer, LISTED_PERSON)
    assert payer.hub.recall(order) == "PDCR"
    decide(payer, "olga", "confirm", hit)
    assert payer.hub.wait_for_status(order, "BLCK") == Status("BLCK")
    wait_until_blocked(payer, blocked_minor + 31_00)
    assert payer.hub.query_status(order) == Status("BLCK")
    _, status = payer.hub.pay(payer.hub.new_customer(), payee.hub.new_customer(), "1.00")
    assert status == Status("ACSC")
    assert_no_reason(production, order, payer)


def test_incoming_payment_is_released_by_two_officers(production):
    for payer, payee in permutations(production.banks):
        blocked_minor = read_blocked_minor(payee)
        order, hit = hold_back(payer, payee, "32.00")
        assert "second officer" in decide(payee, "olga", "clear", hit)
        form = {"action": "clear_hit", "alert": hit.alerts[0], "text": "A namesake."}
        omar, path = payee.staff["omar"], f"/cases/{hit.case}"
        user = sign_in(payee, omar.token)
        secret = Account.decrypt(omar.keystore.read_text(), omar.password_file.read_text())
        assert user.post(path, sign_form_with_key(user.send(path, **form), secret)).status == 303
        assert payee.hub.wait_for_incoming(order).find("Dbtr/Nm") == payee.listed_name
        assert read_blocked_minor(payee) == blocked_minor


def test_incoming_payment_is_returned_without_a_reason(production):
    payer, payee = production.banks
    balance, blocked_minor = payer.fetch_balance_minor(), read_blocked_minor(payee)
    order, hit = hold_back(payer, payee, "33.00")
    decide(payee, "olga", "confirm", hit)
    assert "A second officer must run it too" in decide(payee, "olga", "return", hit)
    decide(payee, "omar", "return", hit)
    returned = payer.hub.wait_for_message("received", order.uetr, "pacs.004")
    assert (returned.find("RtrRsnInf/Rsn/Cd"), returned.amount_minor) == ("MS03", 33_00)

    def is_returned() -> bool:
        payments = payee.staff["olga"].fetch(f"/v1/cases/{hit.case}")["stopped_payments"]
        return [item["state"] for item in payments if hit.id in item["hits"]] == ["returned"]

    wait_until(is_returned, "the case does not show the return")
    wait_until_blocked(payee, blocked_minor)
    assert payer.fetch_balance_minor() == balance
    assert payee.hub.find_messages("received", order.uetr) == []
    assert_no_reason(production, order)


def test_incoming_payment_is_kept_blocked_and_the_report_reconciles(production):
    payee, payer = production.banks
    order, hit = hold_back(payer, payee, "34.00")
    decide(payee, "olga", "confirm", hit)
    shown = payee.staff["olga"].run("hits", "show", str(hit.case), hit.id)
    assert "incoming 34.00 EUR. Held back from your payment hub.\n" in shown
    report = payee.hub.request_report("camt.052")
    assert (order.uetr, 34_00) in report.entries
    moved_minor = sum(entry.amount_minor for entry in report.entries)
    assert report.opening_minor + moved_minor == report.closing_minor
    assert payee.hub.find_messages("received", order.uetr) == []
    assert_no_reason(production, order)
