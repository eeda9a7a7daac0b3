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
    ensure_counter_rings,
)
from tallystick.contracts.aml.counters import SLOT_MS, SPANS, get_column_index
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.control_records import CONTROLS_RECORD, ControlsRecord
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX, CUSTOMER_ACCOUNTS_MAX
from tallystick.network.wire.transactions import Ruling
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.ledger_actions import limit_row
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR, Scenario

HOUR_MS = DAY_MS // 24
ALL_RINGS = 0b111
WAITS_MS = st.sampled_from((0, SLOT_MS - 1, SLOT_MS, HOUR_MS, DAY_MS, 7 * DAY_MS, 31 * DAY_MS))
AMOUNTS = st.sampled_from((1, 70_000, AMOUNT_MINOR_MAX))


def test_control_state_has_same_fields_as_record() -> None:
    assert ("format", *ControlState.__struct_fields__) == ControlsRecord.__struct_fields__
    assert decode_state(CONTROLS_RECORD.encode(ControlsRecord())).encode_or_none() is None


@settings(max_examples=40, deadline=None, derandomize=True)
@given(st.lists(st.tuples(WAITS_MS, AMOUNTS), min_size=1, max_size=40))
def test_running_totals_equal_payment_sums(steps: list[tuple[int, int]]) -> None:
    state, time_ms, payments = ControlState(), 40 * DAY_MS, []
    for wait_ms, amount_minor in steps:
        time_ms += wait_ms
        tally = ensure_counter_rings(state.get_flow_counters("EUR"), SENT, ALL_RINGS, time_ms)
        tally.amount_minor += amount_minor
        tally.payments += 1
        payments.append((time_ms, amount_minor))
        for period, (_, bucket_ms, buckets) in SPANS.items():
            recent = [
                paid_minor
                for paid_ms, paid_minor in payments
                if paid_ms // bucket_ms > time_ms // bucket_ms - buckets
            ]
            total_minor = tally.earlier[get_column_index(period, False)] + tally.amount_minor
            assert min(total_minor, AMOUNT_MINOR_MAX) == min(sum(recent), AMOUNT_MINOR_MAX)
            assert tally.earlier[get_column_index(period, True)] + tally.payments == len(recent)
        stored = state.encode_or_none()
        assert stored is not None
        CONTROLS_RECORD.decode(stored)
        state = decode_state(stored)


def test_new_counter_excludes_earlier_payments_in_same_time_slot() -> None:
    s, daily = Scenario(NEWEST), limit_row("sent_amount", 1_000, Period.DAY)
    s.skip_to((s.now_ms // SLOT_MS + 1) * SLOT_MS)
    s.expect(s.set_limits(s.compliance, daily), s.transfer(s.alice, s.bob, 80))
    s.expect(s.set_limits(s.compliance, daily, limit_row("sent_amount", 100, Period.MONTH)))
    s.expect(s.transfer(s.alice, s.bob, 100))
    assert [finding.observed for finding in s.findings()[-2:]] == [180, 100]


def test_declined_split_payment_does_not_affect_payee_counter() -> None:
    s = Scenario(NEWEST)
    daily = limit_row("received_amount", 10, Period.DAY, per_customer=True)
    monthly = limit_row("received_amount", 10, Period.MONTH, per_customer=True)
    s.expect(
        s.set_limits(s.alder, daily, holder=s.alice),
        s.set_limits(s.alder, monthly, holder=s.savings),
    )
    s.expect(s.link(s.alder, 1, s.alice, s.savings))
    s.expect((s.split(s.bob, (s.alice, 5), (s.savings, 11)), "DECLINED"))
    s.expect(s.transfer(s.bob, s.savings, 10), (s.transfer(s.bob, s.savings, 1), "DECLINED"))


def test_linked_account_is_included_in_counter_started_in_same_block() -> None:
    s = Scenario(NEWEST)
    first, second = sorted((s.alice, s.savings))
    s.expect(s.link(s.alder, 1, first, second))
    shared = limit_row("sent_amount", 100, Period.DAY, per_customer=True)
    first_change, second_change = (
        s.set_limits(s.alder, limit_row("sent_amount", 999), holder=first),
        s.set_limits(s.alder, shared, holder=second),
    )
    fields = {"limit_sets": first_change.limit_sets + second_change.limit_sets}
    s.expect(
        s.set_limits(s.alder, holder=first, **fields),
        s.transfer(first, s.bob, 100),
        (s.transfer(second, s.bob, 1), "DECLINED"),
    )


def test_reserved_payments_count_in_daily_total_for_25_hours() -> None:
    state, time_ms = ControlState(), 100 * HOUR_MS
    tally = ensure_counter_rings(
        state.get_flow_counters("EUR"), DEFERRED, 1 << SPANS[Period.DAY].ring, time_ms
    )
    tally.amount_minor, tally.payments = 5, 1
    waits_ms = 0, HOUR_MS, 25 * HOUR_MS - 1, 25 * HOUR_MS
    assert [state.fast_path_deferred_minor("EUR", time_ms + ms) for ms in waits_ms] == [
        5,
        5,
        5,
        None,
    ]
    assert state.fast_path_deferred_minor("JPY", time_ms) == 0


def test_counter_without_limit_uses_current_time_slot() -> None:
    s = Scenario(NEWEST)
    rows = (
        limit_row("sent_amount", 100, Period.HOUR),
        limit_row("received_amount", 100, Period.HOUR),
    )
    s.expect(s.set_limits(s.compliance, *rows), s.transfer(s.alice, s.bob, 90))
    s.skip_to(s.now_ms + 2 * HOUR_MS)
    s.expect(s.set_limits(s.compliance), s.transfer(s.alice, s.bob, 60))
    s.expect(
        s.set_limits(s.compliance, *rows),
        (s.transfer(s.alice, s.savings, 41), "DECLINED"),
        (s.transfer(s.savings, s.bob, 41), "DECLINED"),
        s.transfer(s.alice, s.bob, 40),
    )


@pytest.mark.parametrize("has_rows", [False, True])
def test_abandoned_block_does_not_affect_later_decisions(has_rows: bool) -> None:
    s = Scenario(NEWEST)
    rows = [limit_row("sent_amount", 100, Period.DAY)] if has_rows else []
    s.expect(
        s.set_limits(s.compliance, *rows), (s.authorize(s.alice, s.bob, 5), "AWAITING_CAPTURE")
    )
    s.expect(s.transfer(s.alice, s.bob, 5))
    baseline, abandoned = fork_scenario(s), fork_scenario(s)
    s.expect(s.transfer(s.alice, s.bob, 90))
    abandoned.run(
        abandoned.authorize(s.alice, s.bob, 50),
        abandoned.set_limits(s.compliance, limit_row("sent_amount", 1, Period.DAY)),
        abandoned.restrict(s.alder, s.alice, RestrictionFlag.CLOSED),
    )
    abandoned.expect((abandoned.transfer(s.alice, s.bob, 1), "DECLINED"))
    baseline.expect(baseline.transfer(s.alice, s.bob, 90))
    assert baseline.builder.result == s.builder.result


def fork_scenario(s: Scenario) -> Scenario:
    return deepcopy(s, {id(s.builder.ledger.digester): s.builder.ledger.digester})


# -- a customer's funds, which `Scenario.run` also checks after every block --


def test_customer_balance_cap_reads_only_payment_accounts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    s = Scenario(NEWEST)
    others = s.open(*[s.alder] * (CUSTOMER_ACCOUNTS_MAX - 2))
    cap = limit_row("balance", 2 * FUNDS_MINOR + 5, per_customer=True)
    s.expect(s.link(s.alder, 1, s.alice, s.savings, *others), s.set_limits(s.compliance, cap))
    payments = s.transfer(s.bob, others[0], 5), (s.transfer(s.bob, others[0], 1), "DECLINED")
    ledger, read_ids = type(s.builder.ledger), set()
    read_account = ledger.account
    monkeypatch.setattr(
        ledger,
        "account",
        lambda self, account_id: read_ids.add(account_id) or read_account(self, account_id),
    )
    monkeypatch.setattr(s, "_check_customers", lambda: None)
    s.expect(*payments)
    assert read_ids == {s.bob, others[0]}


def test_customer_at_cap_can_pay_own_accounts() -> None:
    s, cap = Scenario(NEWEST), limit_row("balance", 2 * FUNDS_MINOR, per_customer=True)
    s.expect(s.link(s.alder, 1, s.alice, s.savings, s.blocked), s.set_limits(s.compliance, cap))
    authorization = s.authorize(s.alice, s.savings, 7)
    s.expect(s.split(s.alice, (s.savings, 1), (s.blocked, 1)), (authorization, "AWAITING_CAPTURE"))
    s.expect(
        s.resolve(s.savings, authorization, ResolveAction.CAPTURE),
        s.transfer(s.alice, s.blocked, 1),
        (s.transfer(s.bob, s.alice, 1), "DECLINED"),
    )


@pytest.mark.parametrize("linked_before", [(), ("alice",), ("blocked",)])
def test_linking_account_in_same_block_as_capture_preserves_customer_total(
    linked_before: tuple[str, ...],
) -> None:
    s = Scenario(NEWEST)
    authorization = s.authorize(s.alice, s.blocked, 7)
    links = [s.link(s.alder, 1, getattr(s, account_name)) for account_name in linked_before]
    s.expect((authorization, "AWAITING_CAPTURE"), *links)
    s.expect(
        s.resolve(s.blocked, authorization, ResolveAction.CAPTURE, 5),
        s.link(s.alder, 1, s.alice, s.blocked),
    )
    assert read_customer_holdings(s) == (("EUR", FUNDS_MINOR),)


def test_customer_total_tracks_holds_seizures_and_deals() -> None:
    s = Scenario(NEWEST)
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
    assert read_customer_holdings(s) == (("EUR", FUNDS_MINOR - 1 + 20 - 300 - 4_000), ("JPY", 4))


def read_customer_holdings(s: Scenario) -> tuple[tuple[str, int], ...]:
    (value,) = (
        record for key, record in s.builder.ledger.records.items() if key.startswith(b"customer/")
    )
    return CONTROLS_RECORD.decode(value).holdings
