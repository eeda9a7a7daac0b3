"""Tests, as properties, that no way of paying gets around a limit or a restriction."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.contracts.aml.rule_outcome import HOLD, REJECT
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.transactions import Redeem, Ruling, Transaction
from tallystick.network.wire.transactions.controls import Period
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import BLOCK, CLOSED, HELD, NO_CREDITS, NO_DEBITS, REVIEW
from tests.vectors.levels.instructions import CAPTURE, MAY_HOLD, RELEASE
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR, Scenario

Steps = tuple[Transaction, Transaction | None]
"""The transaction that starts a payment to bob and, if any, the one that completes it."""


def held_payment_steps(s: Scenario, payer: bytes, amount: int) -> Steps:
    payment = s.payment(payer, s.bob, amount)
    return payment, s.decide(s.reviewer, payment, Ruling.LET_GO)


def held_split_steps(s: Scenario, payer: bytes, amount: int) -> Steps:
    split = s.split(payer, (s.bob, amount - 1), (s.carol, 1), options=MAY_HOLD)
    return split, s.resolve(s.reviewer, split, RELEASE)


def authorization_steps(s: Scenario, payer: bytes, amount: int) -> Steps:
    authorized = s.authorize(payer, s.bob, amount)
    return authorized, s.resolve(s.bob, authorized, CAPTURE)


def deal_steps(s: Scenario, payer: bytes, amount: int) -> tuple[Transaction, Transaction]:
    terms = (
        s.now_ms,
        [s.leg(payer, s.bob, amount), s.leg(s.bob, payer, 1, "JPY")],
        s.now_ms + DAY_MS,
    )
    return s.commit(payer, *terms), s.commit(s.bob, *terms)


PAYMENT_METHODS: dict[str, Callable[[Scenario, bytes, int], Steps]] = {
    "transfer": lambda s, payer, amount: (s.transfer(payer, s.bob, amount), None),
    "split": lambda s, payer, amount: (s.split(payer, (s.carol, 1), (s.bob, amount - 1)), None),
    "payment": held_payment_steps,
    "held split": held_split_steps,
    "authorization": authorization_steps,
    "first side": deal_steps,
    "second side": lambda *arguments: deal_steps(*arguments)[::-1],
}
ATTEMPTS = st.lists(
    st.tuples(
        st.sampled_from(list(PAYMENT_METHODS)),
        st.integers(0, 1),
        st.sampled_from((2, 250, 499, 500, 1_001)),
        st.sampled_from(("", "new keys", "regroup", "other tier", "review")),
    ),
    min_size=5,
    max_size=10,
)


def total_received(s: Scenario) -> int:
    return s.balance(s.bob) + s.balance(s.carol) - FUNDS_MINOR


@pytest.mark.parametrize("limited", ["sent_amount", "received_amount"])
@settings(max_examples=12, deadline=None)
@given(attempts=ATTEMPTS)
def test_customer_limit_holds_for_every_payment_method(limited: str, attempts: list[Any]) -> None:
    s = Scenario(NEWEST)
    cap = limit_row(limited, 1_000, Period.MONTH, per_customer=True)
    s.expect(
        s.link(s.alder, 1, s.alice, s.savings),
        s.link(s.birch, 1, s.bob, s.carol),
        s.set_limits(s.compliance, cap),
    )
    s.expect(s.set_limits(s.compliance, cap, tier=3))
    for index, (method, account, amount, evasion) in enumerate(attempts):
        payer = (s.alice, s.savings)[account]
        evasions = {
            "new keys": s.rekey(payer, 70 + index),
            "regroup": s.link(s.alder, 2, payer),
            "other tier": s.set_tier(payer, 3),
            "review": s.restrict(s.reviewer, payer, REVIEW),
        }
        if evasion:
            s.expect((evasions[evasion], "ALREADY_LINKED" if evasion == "regroup" else "SETTLED"))
        for step in filter(None, PAYMENT_METHODS[method](s, payer, amount)):
            s.run(step)
        assert total_received(s) <= 1_000


@pytest.mark.parametrize("way", PAYMENT_METHODS)
def test_every_payment_method_works_up_to_limit(way: str) -> None:
    s = Scenario(NEWEST)
    s.expect(s.set_limits(s.compliance, limit_row("sent_amount", 1_000, Period.DAY)))
    for amount in (600, 401, 400):
        for step in filter(None, PAYMENT_METHODS[way](s, s.alice, amount)):
            s.run(step)
    assert total_received(s) == 1_000


@pytest.mark.parametrize("way", PAYMENT_METHODS)
def test_denied_payment_cannot_be_resent_without_review(way: str) -> None:
    s = Scenario(NEWEST)
    s.expect(
        s.set_limits(s.compliance, limit_row("sent_amount", 100, action=HOLD)),
        (denied := s.payment(s.alice, s.bob, 101), HELD),
    )
    s.expect(s.decide(s.reviewer, denied, Ruling.DENY))
    steps = filter(None, PAYMENT_METHODS[way](s, s.alice, 101))
    s.run(*(step for step in steps if step.account != s.reviewer))
    assert total_received(s) == 0


FREEZES: dict[str, Callable[[Scenario], Transaction]] = {
    "no debits": lambda s: s.restrict(s.reviewer, s.alice, NO_DEBITS),
    "customer closed": lambda s: s.restrict(s.reviewer, s.savings, CLOSED, whole_customer=True),
    "amount ordered": lambda s: s.restrict(
        s.authority, s.alice, BLOCK, order=1, amount_minor=FUNDS_MINOR - 99
    ),
    "no credits": lambda s: s.restrict(s.birch, s.bob, NO_CREDITS),
}


@pytest.mark.parametrize("freeze", FREEZES)
@pytest.mark.parametrize("way", PAYMENT_METHODS)
def test_freeze_blocks_payments_completed_afterwards(way: str, freeze: str) -> None:
    s = Scenario(NEWEST)
    reviews = [s.restrict(s.reviewer, s.alice, REVIEW)] if way in {"payment", "held split"} else []
    s.expect(s.link(s.alder, 1, s.alice, s.savings), *reviews)
    start, finish = PAYMENT_METHODS[way](s, s.alice, 100)
    if finish is not None:
        s.run(start)
    # The first transfer loads both profiles, so that the freeze must replace them in mid-block.
    s.run(s.transfer(s.alice, s.bob, 10**6), FREEZES[freeze](s), finish or start)
    assert total_received(s) == 0
    assert s.balance(s.alice) + s.reserved(s.alice) == FUNDS_MINOR


@pytest.mark.parametrize("way", ["authorization", "first side"])
def test_review_restriction_blocks_earlier_reservations(way: str) -> None:
    s = Scenario(NEWEST)
    start, finish = PAYMENT_METHODS[way](s, s.alice, 100)
    assert finish is not None
    assert s.run(start, s.restrict(s.reviewer, s.alice, REVIEW), finish)[2] == "DECLINED"
    assert s.reserved(s.alice) == 100


def test_account_in_unlimited_tier_counts_toward_customer_limit() -> None:
    s = Scenario(NEWEST)
    s.expect(
        s.set_limits(
            s.compliance, limit_row("sent_amount", 100, Period.DAY, REJECT, per_customer=True)
        ),
        s.set_tier(s.savings, 3),
        s.link(s.alder, 1, s.alice, s.savings),
        s.transfer(s.savings, s.bob, 100),
        (s.transfer(s.alice, s.bob, 1), "DECLINED"),
    )


def test_unsettled_payments_do_not_consume_payee_limit() -> None:
    s = Scenario(NEWEST)
    s.expect(
        s.set_limits(s.birch, limit_row("received_count", 1, Period.DAY), holder=s.bob),
        s.restrict(s.alder, s.savings, CLOSED),
        (s.transfer(s.blocked, s.bob, 1), "INSUFFICIENT_FUNDS"),
        (s.split(s.alice, (s.bob, 1), (s.savings, 1)), "DECLINED"),
        (s.authorize(s.alice, s.bob, 1), "AWAITING_CAPTURE"),
    )
    s.expect(s.transfer(s.alice, s.bob, 1), (s.transfer(s.alice, s.bob, 1), "DECLINED"))


@pytest.mark.parametrize("flag", [REVIEW, NO_DEBITS, CLOSED])
def test_frozen_issuer_cannot_issue_or_redeem(flag: int) -> None:
    s = Scenario(NEWEST)

    def try_issue_and_redeem() -> list[str]:
        redeem = s.sign(Redeem, s.birch, asset="JPY", amount_minor=1)
        return s.run(s.issue(s.alice, 1, "JPY"), redeem)

    s.expect(s.issue(s.birch, 5, "JPY"), s.restrict(s.authority, s.birch, flag, order=1))
    assert try_issue_and_redeem() == ["DECLINED", "DECLINED"]
    s.expect(s.restrict(s.authority, s.birch, lift=flag, order=1))
    assert try_issue_and_redeem() == ["SETTLED", "SETTLED"]


def test_blocked_amount_stops_redemption_but_not_issuance() -> None:
    s = Scenario(NEWEST)
    s.expect(
        s.issue(s.central, 5),
        s.restrict(s.authority, s.central, BLOCK, order=1, amount_minor=5),
        s.issue(s.alice, 9),
        (s.sign(Redeem, s.central, asset="EUR", amount_minor=1), "DECLINED"),
    )
