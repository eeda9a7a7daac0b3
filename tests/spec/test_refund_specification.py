"""Searches every order of events for a wrong or missing refund, and shows that known bugs fail."""

from itertools import product

import pytest

from tallystick.services.iso.status import refunds
from tests.spec.gateway_spec import Order, Scenario
from tests.spec.refund_spec import LISTED, RefundModel

CLEAN, STOPPED = Order(), Order(creditor=LISTED)
PAIRS = {
    "clean": (CLEAN, CLEAN),
    "listed": (STOPPED, STOPPED),
    "duplicate": (STOPPED, CLEAN),
    "copy": (STOPPED, STOPPED._replace(has_uetr=False)),
    "later-date": (STOPPED, STOPPED._replace(day="2031-01-02")),
}
CI_CASES = [
    ("listed", "ordinary", "hold release restore"),
    ("listed", "instant", "release restore"),
    ("listed", "ordinary", "seize release"),
    ("clean", "instant", "restore"),
    ("duplicate", "ordinary", "release"),
]
LONG_CASES = [
    *product(["duplicate", "copy"], ["ordinary", "instant"], ["release restore"]),
    ("later-date", "ordinary", "queue release"),
    ("listed", "ordinary", "hold release restore prune forget"),
]


def find_failure(pair: str, kind: str, faults: str) -> tuple[str, object]:
    payment_id = "any" if pair == "copy" else "uetr"
    scenario = Scenario(PAIRS[pair], payment_id, "marker", frozenset(faults.split()))
    return RefundModel(scenario, kind == "instant").find_failure()


@pytest.mark.parametrize(
    ("pair", "kind", "faults"),
    [*CI_CASES, *(pytest.param(*case, marks=pytest.mark.long) for case in LONG_CASES)],
)
def test_every_debit_ends_as_a_payment_a_permitted_refund_or_a_block(pair, kind, faults):
    assert find_failure(pair, kind, faults) == ("", None)


@pytest.mark.parametrize(
    ("distortion", "case"),
    [
        ({"has_confirmed_hit": False}, ("listed", "ordinary", "hold")),
        ({"has_open_hit": False}, ("listed", "instant", "")),
        ({"is_screened": True}, ("listed", "instant", "")),
        ({"is_seized": False}, ("listed", "ordinary", "seize release")),
    ],
)
def test_search_finds_refund_that_ignores_a_finding(monkeypatch, distortion, case):
    def decide(rejection, screening, is_instant):
        return decide_refund(rejection, screening._replace(**distortion), is_instant)

    decide_refund = refunds.decide_refund
    monkeypatch.setattr(refunds, "decide_refund", decide)
    assert find_failure(*case)[0] == "blocked funds refunded"


def confuse_instant_and_ordinary(patch):
    def decide(rejection, screening, is_instant):
        return decide_refund(rejection, screening, not is_instant)

    decide_refund = refunds.decide_refund
    patch.setattr(refunds, "decide_refund", decide)


def reject_duplicate(patch):
    patch.setattr(refunds, "refuses_only_message", lambda _: False)


def suspend_without_reading_hits(patch):
    patch.setattr(RefundModel, "may_suspend", lambda *_: True)


def decide_without_waking(patch):
    patch.setattr(RefundModel, "wake_messages", lambda _, world: world)


@pytest.mark.parametrize(
    ("plant", "case", "failure"),
    [
        (confuse_instant_and_ordinary, ("clean", "ordinary", ""), "BLCK before the decision"),
        (
            confuse_instant_and_ordinary,
            ("clean", "instant", ""),
            "failed instant payment is pending",
        ),
        (reject_duplicate, ("duplicate", "instant", ""), "paid id has failed"),
        (suspend_without_reading_hits, ("listed", "ordinary", "release"), "no end"),
        (suspend_without_reading_hits, ("clean", "instant", ""), "no end"),
        (decide_without_waking, ("listed", "ordinary", "release"), "no end"),
    ],
)
def test_search_finds_planted_bug(monkeypatch, plant, case, failure):
    plant(monkeypatch)
    assert find_failure(*case)[0] == failure
