"""Compares the AML controls with a plain, independent model that keeps every payment."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.transactions import Payment, Ruling, Transaction
from tests.ledger_actions import limit_row
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR, Scenario, outcome_label

REPORT, HOLD, REJECT = 1, 2, 3
REVIEW, NO_DEBITS, NO_CREDITS, CLOSED = 1, 2, 4, 8
PERIODS = {1: (300_000, 12), 2: (3_600_000, 24), 3: (DAY_MS, 7), 4: (DAY_MS, 31)}
"""The bucket length in milliseconds and the number of whole buckets, by period."""


class Limit(NamedTuple):
    measure: str
    period: int
    per_customer: bool
    steps: int
    action: int

    @property
    def threshold(self) -> int:
        if self.measure.endswith("count"):
            return self.steps
        return 1_000 * self.steps + (FUNDS_MINOR if self.measure == "balance" else 0)


class Event(NamedTuple):
    time_ms: int
    account: bytes
    flow: str
    amount: int


@dataclass
class Model:
    limits: dict[bytes, list[Limit]]
    available: Counter[bytes]
    time_ms: int = 0
    reserved: Counter[bytes] = field(default_factory=Counter)
    events: list[Event] = field(default_factory=list)
    linked: set[bytes] = field(default_factory=set)
    """The accounts of the one customer."""
    flags: dict[bytes, int] = field(default_factory=dict)
    """By account, and under the empty key for the customer."""
    blocked: Counter[bytes] = field(default_factory=Counter)

    def is_restricted(self, name: bytes, flags: int) -> bool:
        shared = self.flags.get(b"", 0) if name in self.linked else 0
        return bool((self.flags.get(name, 0) | shared) & flags)

    def observed_value(
        self, limit: Limit, account_id: bytes, counterparty: bytes, amount: int
    ) -> int:
        group = self.linked if limit.per_customer and account_id in self.linked else {account_id}
        if limit.measure == "balance":
            funds = sum(self.available[member] + self.reserved[member] for member in group)
            return funds + (amount if counterparty not in group else 0)
        flow, unit = limit.measure.split("_")
        flows = {flow, "held"} if flow == "sent" and limit.action != HOLD else {flow}
        amounts = [amount]
        if limit.period:
            bucket_ms, buckets = PERIODS[limit.period]
            since_ms = (self.time_ms // bucket_ms - buckets) * bucket_ms
            recent = (event for event in self.events if event.time_ms >= since_ms)
            amounts += [
                event.amount for event in recent if event.account in group and event.flow in flows
            ]
        return sum(amounts) if unit == "amount" else len(amounts)

    def strictest_action(self, name: bytes, other: bytes, amount: int, outgoing: bool) -> int:
        applicable = [
            rule for rule in self.limits[name] if rule.measure.startswith("sent") == outgoing
        ]
        exceeded = [
            rule
            for rule in applicable
            if self.observed_value(rule, name, other, amount) > rule.threshold
        ]
        return max((rule.action for rule in exceeded), default=0)

    def try_receive(self, payer: bytes, payee: bytes, amount: int) -> bool:
        if self.is_restricted(payee, NO_CREDITS | CLOSED):
            return False
        if self.strictest_action(payee, payer, amount, outgoing=False) == REJECT:
            return False
        self.available[payee] += amount
        self.events.append(Event(self.time_ms, payee, "received", amount))
        return True

    def is_debit_blocked(self, payer: bytes, amount: int) -> bool:
        is_short = self.available[payer] - amount < self.blocked[payer]
        return is_short or self.is_restricted(payer, NO_DEBITS | CLOSED)

    def pay(self, payer: bytes, payee: bytes, amount: int, may_wait: bool) -> str:
        if amount > self.available[payer]:
            return "INSUFFICIENT_FUNDS"
        action = self.strictest_action(payer, payee, amount, outgoing=True)
        is_held = action == HOLD or self.is_restricted(payer, REVIEW)
        if action == REJECT or self.is_debit_blocked(payer, amount) or (is_held and not may_wait):
            return "DECLINED"
        if not is_held and not self.try_receive(payer, payee, amount):
            return "DECLINED"
        self.available[payer] -= amount
        if is_held:
            self.reserved[payer] += amount
        self.events.append(Event(self.time_ms, payer, "held" if is_held else "sent", amount))
        return "A_PERSON_DECIDES" if is_held else "SETTLED"

    def end_payment(self, payment: Payment, result: str) -> str:
        payer, amount = payment.account, payment.amount_minor
        if result == "SETTLED" and (
            self.is_debit_blocked(payer, 0) or not self.try_receive(payer, payment.creditor, amount)
        ):
            result = "DECLINED"
        self.reserved[payer] -= amount
        if result != "SETTLED":
            self.available[payer] += amount
        return result


class ModelRunner:
    """Applies each operation to the model, and builds the transaction that does the same."""

    def __init__(
        self, network: list[Limit], bank: list[Limit], account_limits: list[Limit]
    ) -> None:
        self.s = s = Scenario(NEWEST)
        self.names = (s.alice, s.savings, s.blocked, s.bob)
        limits = {account_id: [*network, *bank] for account_id in self.names} | {
            s.bob: list(network)
        }
        limits[s.alice] += [rule._replace(per_customer=False) for rule in account_limits]
        self.model = Model(
            limits, Counter({account_id: s.balance(account_id) for account_id in self.names})
        )
        self.network, self.held = network, list[Payment]()
        self.ends: list[tuple[Payment, str]] = []
        s.expect(
            s.set_limits(s.compliance, *build_limit_rows(network)),
            s.set_limits(s.reviewer, *build_limit_rows(bank), for_bank=True),
            s.set_limits(
                s.reviewer,
                *build_limit_rows(limits[s.alice][len(network + bank) :]),
                holder=s.alice,
            ),
        )

    def block(self, wait_ms: int, operations: list[tuple[Any, ...]]) -> None:
        s, model, self.ends = self.s, self.model, []
        s.skip_to(s.now_ms + wait_ms)
        model.time_ms, self.changed, self.newly_held = s.now_ms, False, list[Payment]()
        steps = [getattr(self, account_id)(*arguments) for account_id, *arguments in operations]
        s.expect(*filter(None, steps))
        final_outcomes = s.outcomes[len(s.builder.result.reasons) :]
        for payment, _ in final_outcomes[len(self.ends) :]:
            assert isinstance(payment, Payment)
            assert payment.valid_until_ms < model.time_ms
            self.held.remove(payment)
            self.ends.append((payment, "NOBODY_DECIDED"))
        ends = [(payment, model.end_payment(payment, how)) for payment, how in self.ends]
        assert [(payment, outcome_label(outcome)) for payment, outcome in final_outcomes] == ends
        self.held += self.newly_held
        for account_id in self.names:
            assert (s.balance(account_id), s.reserved(account_id)) == (
                model.available[account_id],
                model.reserved[account_id],
            )

    def pay(self, at: int, step: int, amount: int, may_wait: bool) -> tuple[Transaction, str]:
        payer, payee = self.names[at], self.names[(at + step) % 4]
        code = self.model.pay(payer, payee, amount, may_wait)
        if not may_wait:
            return self.s.transfer(payer, payee, amount), code
        payment = self.s.payment(payer, payee, amount, valid_until_ms=self.s.now_ms + 3_000_000)
        if code == "A_PERSON_DECIDES":
            self.newly_held.append(payment)
        return payment, code

    def issue(self, at: int, amount: int) -> tuple[Transaction, str]:
        received = self.model.try_receive(b"", self.names[at], amount)
        return self.s.issue(self.names[at], amount), "SETTLED" if received else "DECLINED"

    def decide(self, release: bool) -> Transaction | None:
        if not self.held or self.held[-1].valid_until_ms < self.model.time_ms:
            return None
        payment = self.held.pop()
        self.ends.append((payment, "SETTLED" if release else "DENIED"))
        reviewer = self.s.birch if payment.account == self.s.bob else self.s.reviewer
        return self.s.decide(reviewer, payment, Ruling.LET_GO if release else Ruling.DENY)

    def link(self, at: int) -> Transaction:
        self.model.linked.add(self.names[at])
        return self.s.link(self.s.reviewer, 1, self.names[at])

    def toggle(self, index: int, flag: int, whole_customer: bool) -> Transaction:
        account_id = self.names[index]
        whole_customer &= account_id in self.model.linked
        key = b"" if whole_customer else account_id
        flags = self.model.flags[key] = self.model.flags.get(key, 0) ^ flag
        change: dict[str, Any] = {"add": flag & flags, "lift": flag & ~flags}
        return self.s.restrict(self.s.reviewer, account_id, whole_customer=whole_customer, **change)

    def block_amount(self, index: int, amount: int) -> Transaction:
        self.model.blocked[self.names[index]] = amount
        return self.s.restrict(
            self.s.authority, self.names[index], 16, order=1, amount_minor=amount
        )

    def move_thresholds(self, steps: int) -> Transaction | None:
        if self.changed:  # a second change in the block would be stale
            return None
        self.changed, moved_limits = True, [rule._replace(steps=steps) for rule in self.network]
        for limits in self.model.limits.values():
            limits[: len(moved_limits)] = moved_limits
        return self.s.set_limits(self.s.compliance, *build_limit_rows(moved_limits))


def build_limit_rows(limits: list[Limit]) -> list[Any]:
    return [
        limit_row(
            rule.measure, rule.threshold, rule.period, rule.action, per_customer=rule.per_customer
        )
        for rule in limits
    ]


def limit_strategy(
    measure: str, first_period: int, last_period: int, *actions: int
) -> st.SearchStrategy[Limit]:
    periods, steps = st.integers(first_period, last_period), st.integers(1, 6)
    return st.builds(
        Limit, st.just(measure), periods, st.booleans(), steps, st.sampled_from(actions)
    )


LIMITS = st.lists(
    limit_strategy("sent_amount", 0, 4, HOLD, REJECT, REPORT)
    | limit_strategy("sent_count", 1, 4, REJECT, HOLD)
    | limit_strategy("received_amount", 0, 4, REJECT, REPORT)
    | limit_strategy("received_count", 1, 4, REJECT)
    | limit_strategy("balance", 0, 0, REJECT),
    max_size=3,
)
AT_ALDER, AMOUNTS = st.integers(0, 2), st.sampled_from((1_000, 1, 500, 999, 2_000, 9_000))
ARGUMENTS: dict[str, tuple[st.SearchStrategy[Any], ...]] = {
    "pay": (st.integers(0, 3), st.integers(1, 3), AMOUNTS, st.booleans()),
    "decide": (st.sampled_from((True, True, False)),),
    "link": (AT_ALDER,),
    "issue": (st.integers(0, 3), AMOUNTS),
    "toggle": (AT_ALDER, st.sampled_from((REVIEW, NO_DEBITS, NO_CREDITS, CLOSED)), st.booleans()),
    "block_amount": (st.integers(0, 3), AMOUNTS),
    "move_thresholds": (st.integers(1, 6),),
}
OPERATIONS = st.sampled_from(["pay"] * 9 + ["decide", "link", *ARGUMENTS]).flatmap(
    lambda name: st.tuples(st.just(name), *ARGUMENTS[name])
)
WAITS_MS = st.sampled_from((0, 0, 0, 299_000, 3_599_000, DAY_MS, 7 * DAY_MS, 31 * DAY_MS))
BLOCKS = st.lists(
    st.tuples(WAITS_MS, st.lists(OPERATIONS, min_size=1, max_size=6)), min_size=6, max_size=14
)


@pytest.mark.parametrize("examples", [20, pytest.param(250, marks=pytest.mark.long)])
def test_ledger_matches_controls_model(examples: int) -> None:
    @settings(max_examples=examples, deadline=None)
    @given(LIMITS, LIMITS, LIMITS, BLOCKS)
    def check_agreement(
        network: list[Limit], bank: list[Limit], own: list[Limit], blocks: list[Any]
    ) -> None:
        runner = ModelRunner(network, bank, own)
        for wait_ms, operations in blocks:
            runner.block(wait_ms, operations)

    check_agreement()
