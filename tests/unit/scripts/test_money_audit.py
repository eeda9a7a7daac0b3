"""The chaos test's money audit accepts the example hub's books, and finds each planted fault."""

import uuid
from contextlib import closing
from dataclasses import replace
from datetime import date

import pytest

from localnet.example_hub import ExampleHub
from localnet.https_hub import Event
from localnet.hub_audit import HubRecords, Transfer
from localnet.hub_messages import Order, render_offer_answer, render_return, render_transfer
from localnet.hub_money import LedgerMoney, audit_money
from localnet.hub_traffic import reverse_order
from tallystick.hub.samples import CREDITOR, DEBTOR

OWN, OTHER = DEBTOR.bic, CREDITOR.bic
PAID, REJECTED, LISTED, DIRECT, OUTGOING = (
    Order(str(uuid.UUID(int=amount_minor, version=4)), DEBTOR, CREDITOR, amount_minor)
    for amount_minor in (1, 20, 300, 4_000, 50_000)
)
WITHHELD = replace(OUTGOING, debtor=CREDITOR, creditor=DEBTOR)
RETURNED = reverse_order(PAID)
ORDERS = [PAID, RETURNED, REJECTED, LISTED, DIRECT, WITHHELD]
LEDGER = LedgerMoney({OWN: 46_000, OTHER: -50_000}, {Transfer.from_order(DIRECT)}, [300, 50_000])


def report(order, status):
    xml = render_offer_answer(order).replace("ACCP", status)
    return order.debtor.bic, "out", xml.replace(PAID.message_type, order.message_type)


def deliver(order, kind="received"):
    is_return = order.message_type == RETURNED.message_type
    xml = render_return(order, date.min, "FOCR") if is_return else render_transfer(order, date.min)
    return order.creditor.bic, kind, xml


MESSAGES = {
    **{order: report(order, "ACSC") for order in (PAID, RETURNED, DIRECT, WITHHELD)},
    "payment": deliver(PAID),
    "return": deliver(RETURNED),
    "interim block": report(REJECTED, "BLCK"),
    "rejection": report(REJECTED, "RJCT"),
    "block": report(LISTED, "BLCK"),
    "direct": deliver(DIRECT, "credited"),
}


def list_findings(messages=None, debited=ORDERS, frozen=(), **ledger):
    """Audit the example hubs' books after `MESSAGES`, some of which `messages` replaces."""
    with closing(ExampleHub(":memory:")) as own, closing(ExampleHub(":memory:")) as other:
        hubs = {OWN: own, OTHER: other}
        other.open_accounts([CREDITOR])
        for order in debited:
            hubs[order.debtor.bic].debit(order)
        for name, (bic, kind, xml) in (MESSAGES | (messages or {})).items():
            hubs[bic].receive(f"{kind}/{name}", xml.encode())
        books = {bic: hub.read_books() for bic, hub in hubs.items()}
    events = {Event(OWN, "out/1", "pacs.002", LISTED.uetr, "BLCK", about="pacs.008"): 0.0}
    records = HubRecords(
        ORDERS, events=events, screening_bic=OWN, stopped={LISTED, WITHHELD}, frozen={*frozen}
    )
    problems = audit_money(records, books, LEDGER._replace(**ledger))
    return {problem.partition(":")[0] for problem in problems}


def test_correct_books_have_no_findings():
    assert list_findings() == set()
    assert list_findings({"repeated": report(REJECTED, "RJCT")}) == set()


@pytest.mark.parametrize(
    ("finding", "messages"),
    [
        ("blocked funds refunded", {"block": report(LISTED, "RJCT")}),
        ("money doubled", {"direct": deliver(DIRECT)}),
        ("money doubled", {PAID: report(PAID, "RJCT")}),
        ("money doubled", {"repeated": deliver(RETURNED)}),
        ("money doubled", {"withheld": deliver(WITHHELD)}),
        ("money lost", {"rejection": report(REJECTED, "BLCK")}),
        ("money lost", {"payment": deliver(PAID, "credited")}),
        ("wrong account or amount", {"return": deliver(replace(RETURNED, amount_minor=2))}),
        (
            "wrong account or amount",
            {"payment": (OTHER, *deliver(replace(PAID, creditor=DEBTOR))[1:])},
        ),
        ("credited without an order", {"surplus": deliver(replace(PAID, uetr="unknown"))}),
        ("left in suspense", {"surplus": deliver(replace(RETURNED, uetr="unknown"))}),
        ("books differ from the settlement account", {PAID: report(PAID, "PDNG")}),
    ],
)
def test_false_message_is_found(finding, messages):
    assert finding in list_findings(messages)


@pytest.mark.parametrize(
    ("finding", "fault"),
    [
        ("debited 0 times", {"debited": ORDERS[1:]}),
        ("debited 2 times", {"debited": [*ORDERS, PAID]}),
        ("money lost", {"blocked_minor": [300]}),
        ("money lost", {"direct_credits": ()}),
        (
            "books differ from the settlement account",
            {"changes_minor": {OWN: 45_999, OTHER: -50_000}},
        ),
    ],
)
def test_wrong_debit_or_ledger_is_found(finding, fault):
    assert finding in list_findings(**fault)


def test_only_frozen_customer_without_a_block_may_be_refunded():
    refund = {"block": report(LISTED, "RJCT")}
    assert list_findings(refund, frozen=[DEBTOR], blocked_minor=[50_000]) == set()
    assert list_findings(refund, frozen=[DEBTOR]) == {"blocked funds refunded"}
    assert list_findings(refund, blocked_minor=[50_000]) == {"blocked funds refunded"}
