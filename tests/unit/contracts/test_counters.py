"""Tests for the running totals in controls records."""

from copy import deepcopy

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.contracts.aml.control_state import (
    DEFERRED,
    SENT,
    ControlState,
    decode_state,
    start_rings,
)
from tallystick.contracts.aml.counters import SLOT_MS, SPANS, column_of
from tallystick.network.proofs.control_records import CONTROLS_RECORD, ControlsRecord
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX, CUSTOMER_ACCOUNTS_MAX
from tallystick.network.wire.transactions import Ruling
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.ledger_actions import row
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR, Scenario

HOUR_MS = DAY_MS // 24
ALL_RINGS = 0b111
WAITS_MS = st.sampled_from((0, SLOT_MS - 1, SLOT_MS, HOUR_MS, DAY_MS, 7 * DAY_MS, 31 * DAY_MS))
AMOUNTS = st.sampled_from((1, 70_000, AMOUNT_MINOR_MAX))


def test_the_working_copy_has_the_fields_of_the_record() -> None:
    assert ("format", *ControlState.__struct_fields__) == ControlsRecord.__struct_fields__
    assert decode_state(CONTROLS_RECORD.encode(ControlsRecord())).encoded() is None


@settings(max_examples=40, deadline=None, derandomize=True)
@given(st.lists(st.tuples(WAITS_MS, AMOUNTS), min_size=1, max_size=40))
def test_running_totals_equal_the_sums_of_the_payments(steps: list[tuple[int, int]]) -> None:
    state, time_ms, paid = ControlState(), 40 * DAY_MS, []
    for wait_ms, amount_minor in steps:
        time_ms += wait_ms
        tally = start_rings(state.flows("EUR"), SENT, ALL_RINGS, time_ms)
        tally.amount_minor += amount_minor
        tally.payments += 1
        paid.append((time_ms, amount_minor))
        for period, (_, bucket_ms, buckets) in SPANS.items():
            recent = [a for t, a in paid if t // bucket_ms > time_ms // bucket_ms - buckets]
            total_minor = tally.earlier[column_of(period, False)] + tally.amount_minor
            assert min(total_minor, AMOUNT_MINOR_MAX) == min(sum(recent), AMOUNT_MINOR_MAX)
            assert tally.earlier[column_of(period, True)] + tally.payments == len(recent)
        stored = state.encoded()
        assert stored is not None
        CONTROLS_RECORD.decode(stored)
        state = decode_state(stored)


def test_a_ring_excludes_the_payments_before_it_started_in_the_same_slot() -> None:
    s, daily = Scenario(4), row("sent_amount", 1_000, Period.DAY)
    s.skip_to((s.now_ms // SLOT_MS + 1) * SLOT_MS)
    s.expect(s.limits(s.compliance, daily), s.transfer(s.alice, s.bob, 80))
    s.expect(s.limits(s.compliance, daily, row("sent_amount", 100, Period.MONTH)))
    s.expect(s.transfer(s.alice, s.bob, 100))
    assert [each.observed for each in s.findings()[-2:]] == [180, 100]


def test_a_refused_split_leaves_no_trace_in_a_ring_that_one_of_its_payees_starts() -> None:
    s = Scenario(5)
    daily = row("received_amount", 10, Period.DAY, per_customer=True)
    monthly = row("received_amount", 10, Period.MONTH, per_customer=True)
    s.expect(s.limits(s.alder, daily, holder=s.alice), s.limits(s.alder, monthly, holder=s.savings))
    s.expect(s.link(s.alder, 1, s.alice, s.savings))
    s.expect((s.split(s.bob, (s.alice, 5), (s.savings, 11)), "DECLINED"))
    s.expect(s.transfer(s.bob, s.savings, 10), (s.transfer(s.bob, s.savings, 1), "DECLINED"))


def test_an_account_feeds_a_ring_that_another_account_starts_in_the_same_block() -> None:
    s = Scenario(4)
    first, second = sorted((s.alice, s.savings))
    s.expect(s.link(s.alder, 1, first, second))
    shared = row("sent_amount", 100, Period.DAY, per_customer=True)
    one, other = s.limits(s.alder, row("sent_amount", 999), holder=first), s.limits(s.alder, shared, holder=second)  # fmt: skip
    fields = {"limit_sets": one.limit_sets + other.limit_sets}
    s.expect(
        s.limits(s.alder, holder=first, **fields),
        s.transfer(first, s.bob, 100),
        (s.transfer(second, s.bob, 1), "DECLINED"),
    )


def test_reserved_payments_count_towards_the_daily_total_for_25_hours() -> None:
    state, time_ms = ControlState(), 100 * HOUR_MS
    tally = start_rings(state.flows("EUR"), DEFERRED, 1 << SPANS[Period.DAY].ring, time_ms)
    tally.amount_minor, tally.payments = 5, 1
    waits_ms = 0, HOUR_MS, 25 * HOUR_MS - 1, 25 * HOUR_MS
    assert [state.unchecked_minor("EUR", time_ms + ms) for ms in waits_ms] == [5, 5, 5, None]
    assert state.unchecked_minor("JPY", time_ms) == 0


def test_a_counter_without_a_row_counts_a_payment_in_the_slot_of_its_block() -> None:
    s = Scenario(4)
    rows = row("sent_amount", 100, Period.HOUR), row("received_amount", 100, Period.HOUR)
    s.expect(s.limits(s.compliance, *rows), s.transfer(s.alice, s.bob, 90))
    s.skip_to(s.now_ms + 2 * HOUR_MS)
    s.expect(s.limits(s.compliance), s.transfer(s.alice, s.bob, 60))
    s.expect(
        s.limits(s.compliance, *rows),
        (s.transfer(s.alice, s.savings, 41), "DECLINED"),
        (s.transfer(s.savings, s.bob, 41), "DECLINED"),
        s.transfer(s.alice, s.bob, 40),
    )


@pytest.mark.parametrize("has_rows", [False, True])
def test_an_abandoned_block_changes_no_later_decision(has_rows: bool) -> None:
    s, rows = Scenario(5), [row("sent_amount", 100, Period.DAY)] * has_rows
    s.expect(s.limits(s.compliance, *rows), (s.authorize(s.alice, s.bob, 5), "AWAITING_CAPTURE"))
    s.expect(s.transfer(s.alice, s.bob, 5))
    kept, abandoned = fork(s), fork(s)
    s.expect(s.transfer(s.alice, s.bob, 90))
    abandoned.run(
        abandoned.authorize(s.alice, s.bob, 50),
        abandoned.limits(s.compliance, row("sent_amount", 1, Period.DAY)),
        abandoned.restrict(s.alder, s.alice, RestrictionFlag.CLOSED),
    )
    abandoned.expect((abandoned.transfer(s.alice, s.bob, 1), "DECLINED"))
    kept.expect(kept.transfer(s.alice, s.bob, 90))
    assert kept.play.result == s.play.result


def fork(s: Scenario) -> Scenario:
    return deepcopy(s, {id(s.play.ledger.digester): s.play.ledger.digester})


# -- a customer's funds, which `Scenario.run` also checks after every block --


def test_a_balance_cap_per_customer_reads_only_the_payments_own_accounts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    s = Scenario(4)
    others = s.open(*[s.alder] * (CUSTOMER_ACCOUNTS_MAX - 2))
    cap = row("balance", 2 * FUNDS_MINOR + 5, per_customer=True)
    s.expect(s.link(s.alder, 1, s.alice, s.savings, *others), s.limits(s.compliance, cap))
    payments = s.transfer(s.bob, others[0], 5), (s.transfer(s.bob, others[0], 1), "DECLINED")
    ledger, names = type(s.play.ledger), set()
    read = ledger.account
    monkeypatch.setattr(ledger, "account", lambda self, name: names.add(name) or read(self, name))
    monkeypatch.setattr(s, "_check_customers", lambda: None)
    s.expect(*payments)
    assert names == {s.bob, others[0]}


def test_a_customer_at_its_cap_can_split_and_capture_between_its_own_accounts() -> None:
    s, cap = Scenario(5), row("balance", 2 * FUNDS_MINOR, per_customer=True)
    s.expect(s.link(s.alder, 1, s.alice, s.savings, s.blocked), s.limits(s.compliance, cap))
    made = s.authorize(s.alice, s.savings, 7)
    s.expect(s.split(s.alice, (s.savings, 1), (s.blocked, 1)), (made, "AWAITING_CAPTURE"))
    s.expect(
        s.resolve(s.savings, made, ResolveAction.CAPTURE),
        s.transfer(s.alice, s.blocked, 1),
        (s.transfer(s.bob, s.alice, 1), "DECLINED"),
    )


@pytest.mark.parametrize("linked_before", [(), ("alice",), ("blocked",)])
def test_a_link_between_a_capture_and_its_delivery_keeps_the_total(
    linked_before: tuple[str, ...],
) -> None:
    s = Scenario(5)
    made = s.authorize(s.alice, s.blocked, 7)
    links = [s.link(s.alder, 1, getattr(s, each)) for each in linked_before]
    s.expect((made, "AWAITING_CAPTURE"), *links)
    s.expect(
        s.resolve(s.blocked, made, ResolveAction.CAPTURE, 5), s.link(s.alder, 1, s.alice, s.blocked)
    )
    assert holdings(s) == (("EUR", FUNDS_MINOR),)


def test_a_customers_total_follows_holds_seizures_and_deals() -> None:
    s = Scenario(5)
    s.expect(s.link(s.alder, 1, s.alice), s.restrict(s.alder, s.alice, RestrictionFlag.REVIEW))
    released, denied = s.payment(s.alice, s.bob, 1), s.payment(s.alice, s.bob, 2)
    s.expect((released, "A_PERSON_DECIDES"), (denied, "A_PERSON_DECIDES"))
    s.expect(
        s.decide(s.reviewer, released, Ruling.LET_GO), s.decide(s.reviewer, denied, Ruling.DENY)
    )
    s.expect(s.restrict(s.alder, s.alice, lift=RestrictionFlag.REVIEW), s.issue(s.alice, 20))
    terms = 1, [s.leg(s.alice, s.bob, 300), s.leg(s.bob, s.alice, 4, "JPY")], s.now_ms + DAY_MS
    s.expect((s.commit(s.alice, *terms), "AWAITING_COUNTERPARTY"))
    s.expect(s.commit(s.bob, *terms))
    s.expect(s.restrict(s.authority, s.alice, RestrictionFlag.NO_DEBITS, order=1))
    seizure = s.seize(s.authority, s.alice, s.blocked, 4_000, order=1, cosigner=s.central)
    s.expect(s.endorse(s.central, seizure), seizure)
    assert holdings(s) == (("EUR", FUNDS_MINOR - 1 + 20 - 300 - 4_000), ("JPY", 4))


def holdings(s: Scenario) -> tuple[tuple[str, int], ...]:
    (value,) = (v for key, v in s.play.ledger.records.items() if key.startswith(b"customer/"))
    return CONTROLS_RECORD.decode(value).holdings
