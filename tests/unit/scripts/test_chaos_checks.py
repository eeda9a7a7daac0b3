"""The audit of a chaos run finds each planted fault, and `bench failover` computes its pauses."""

from dataclasses import replace

import pytest

from benches.failover import Wait, list_streams, measure_pause, summarize_period
from localnet.https_hub import Event
from localnet.hub_audit import HubRecords, Transfer, audit
from localnet.hub_messages import Customer, Order

PAID = Order("paid", Customer("", "", "", "", "A"), Customer("", "", "", "", "B"), 30)
TRANSFER = Transfer.from_order(PAID)
STATUS = Event("A", "out/1", "pacs.002", "paid", "ACSC", about="pacs.008")
DELIVERY = Event("B", "received/1", "pacs.008", "paid", amount_minor=30)
DEBIT = Event("A", "booked/1", "camt.054", "paid", amount_minor=-30)
CREDIT = Event("B", "booked/1", "camt.054", "paid", amount_minor=30)
REJECTION = Event("A", "out/2", "pacs.002", "recalled", "RJCT DS02", about="pacs.008")
CANCELLATION = Event("A", "out/3", "camt.029", "recalled", "CNCL")
EVENTS = {
    *(Event(bic, "booked/0", "camt.054", "", amount_minor=100) for bic in "AB"),
    *(STATUS, STATUS._replace(id=""), STATUS._replace(id="out/0", code="PDNG")),
    *(DELIVERY, DEBIT, CREDIT, REJECTION, CANCELLATION),
}
INCOMING_HIT = {"stopped": {PAID}, "screening_bic": "B"}
OUTGOING_HIT = {"stopped": {replace(PAID, uetr="recalled")}, "screening_bic": "A"}
LOST = {"forgotten": {"paid", "recalled"}, "overdue": {"paid", "recalled"}}


def list_findings(
    without=(),
    added=(),
    ledger=(TRANSFER,),
    recalls=("recalled",),
    balance=70,
    blocked=(),
    **exposed,
):
    events = dict.fromkeys(EVENTS - set(without) | set(added), 0.0)
    orders = [PAID, replace(PAID, uetr="recalled")]
    records = HubRecords(orders, dict.fromkeys(recalls, False), events, **exposed)
    problems = audit(records, ledger, {"A": [70, balance], "B": [130]}, 100, blocked)
    return {problem.partition(":")[0] for problem in problems}


def change(event, **fields):
    return {"without": [event], "added": [event._replace(**fields)]}


def test_correct_run_has_no_findings():
    assert list_findings() == set()
    assert list_findings(**INCOMING_HIT, without=[DELIVERY], blocked=[30]) == set()
    assert list_findings(**LOST, **change(REJECTION, code="RJCT AB03")) == set()
    assert list_findings(**OUTGOING_HIT, **change(REJECTION, code="BLCK")) == set()
    assert list_findings(added=[REJECTION._replace(id="out/9", code="BLCK")]) == set()


@pytest.mark.parametrize(
    ("finding", "fault"),
    [
        ("listed or frozen money moved", {"stopped": {PAID}, "screening_bic": "A"}),
        ("surplus pacs.008", INCOMING_HIT),
        ("not blocked", INCOMING_HIT),
        ("blocked without a cause", {"blocked": [30]}),
        ("blocked without a cause", {**INCOMING_HIT, "blocked": [30, 30]}),
        ("no final statuses in the outbox", change(REJECTION, code="BLCK")),
        ("status contradicts the ledger", {"added": [STATUS._replace(code="BLCK")]}),
        ("block disclosed", {"added": [REJECTION._replace(code="BLCK MS03")]}),
        ("block disclosed", {"added": [REJECTION._replace(code="BLCK", bic="B")]}),
        (
            "released before its hit was cleared",
            {"screening_bic": "A", "cleared_s": {"recalled": 1}},
        ),
        ("released before its hit was cleared", {"screening_bic": "B", "cleared_s": {"paid": 1}}),
        ("paid 2 times", {"ledger": [TRANSFER, TRANSFER]}),
        ("paid without an order", {"ledger": [TRANSFER._replace(amount_minor=31)]}),
        ("no final statuses in the outbox", {"without": [STATUS]}),
        ("no final statuses in the outbox", change(CANCELLATION, code="PDCR")),
        ("several final statuses in the outbox", {"added": [STATUS._replace(id="out/9")]}),
        ("several final statuses in the outbox", {"added": [STATUS._replace(id="", code="RJCT")]}),
        ("status contradicts the ledger", {"ledger": []}),
        ("status contradicts the ledger", change(STATUS, code="RJCT AB03")),
        ("wrongly declined", change(REJECTION, code="RJCT MS03")),
        ("wrongly declined", {"recalls": []}),
        ("wrongly declined", change(REJECTION, code="RJCT AB03")),
        ("wrongly declined", {**LOST, **change(REJECTION, code="RJCT AM05")}),
        ("status contradicts the ledger", {**LOST, **change(STATUS, code="RJCT AB03")}),
        ("status contradicts the ledger", {**LOST, "added": [STATUS._replace(id="", uetr="lost")]}),
        (
            "recall contradicts the ledger",
            {**LOST, "recalls": ["paid"], **change(CANCELLATION, uetr="paid")},
        ),
        ("recall contradicts the ledger", change(CANCELLATION, code="RJCR")),
        (
            "recall contradicts the ledger",
            {"recalls": ["paid"], **change(CANCELLATION, uetr="paid")},
        ),
        ("refused", {"added": [Event("A", "out/9", "admi.002", "")]}),
        ("missing pacs.008", {"without": [DELIVERY]}),
        ("surplus pacs.008", {"added": [DELIVERY._replace(id="received/9")]}),
        ("missing camt.054", {"without": [DEBIT]}),
        ("missing camt.054", {"without": [CREDIT]}),
        ("surplus camt.054", {"added": [CREDIT._replace(id="booked/9")]}),
        ("balance differs", {"balance": 71}),
        ("balance differs", {"added": [CREDIT._replace(uetr="")]}),
    ],
)
def test_planted_fault_is_found(finding, fault):
    assert finding in list_findings(**fault)


@pytest.mark.parametrize(
    ("waits", "pause_s"),
    [
        ([], 0),
        ([(0, 1), (50, 52)], 2),  # nothing is owed in between
        ([(0, 1), (1, 8), (5, 8)], 7),
        ([(0, 9), (2, 3), (5, 6)], 3),  # one slow payment does not stop the others
        ([(0, 7), (5, 6)], 6),
    ],
)
def test_pause_is_longest_time_without_an_owed_message(waits, pause_s):
    assert measure_pause(Wait(*wait) for wait in waits) == pause_s


def test_period_reports_slowest_stream_of_payments_under_way():
    events = {STATUS._replace(id=""): 10.5, STATUS: 11, DEBIT: 12, DELIVERY: 14}
    streams = [*list_streams({PAID: 10}, events), [Wait(0, 9), Wait(21, 60)]]
    assert summarize_period(streams, 11, 20) == {"pause_s": 4, "slowest_s": 4}


@pytest.mark.parametrize(
    ("text", "statuses", "findings"),
    [
        ("instant", {"paid": "ACWP ACSC", "recalled": "PDNG RJCT"}, set()),
        ("instant, refused", {"paid": "ACSC"}, {"paid without acceptance"}),
        ("instant", {}, {"paid without acceptance"}),
        ("instant", {"paid": "ACWP"}, {"offer has no final status"}),
        ("instant", {"paid": "ACSC", "recalled": "PDNG"}, {"offer has no final status"}),
        ("instant", {"paid": "ACSC RJCT"}, {"offer's status contradicts the ledger"}),
        (
            "instant",
            {"paid": "ACSC", "recalled": "ACWP"},
            {"offer's status contradicts the ledger"},
        ),
    ],
)
def test_audit_compares_the_payees_statuses_with_the_ledger(text, statuses, findings):
    events = set(EVENTS)
    for uetr, codes in statuses.items():
        events.add(Event("B", "offers/1", "offer", uetr))
        events |= {Event("B", "offers/2", "offer status", uetr, code) for code in codes.split()}
    paid = replace(PAID, text=text, acceptance_time="2026-12-31T12:00:00Z")
    orders = [paid, replace(paid, uetr="recalled")]
    records = HubRecords(orders, {"recalled": False}, dict.fromkeys(events, 0.0))
    problems = audit(records, [TRANSFER], {"A": [70], "B": [130]}, 100)
    assert {problem.partition(":")[0] for problem in problems} == findings
