"""Tests each measure at and above its threshold, at the edges of each period, and without input."""

from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from tallystick.contracts.aml.measures import MEASURES, Source, decode_rule_number
from tallystick.contracts.aml.profile import MISSING
from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REJECT, REPORT
from tallystick.contracts.protocol_levels import LEVELS, NEWEST
from tallystick.network.proofs.control_records import Ring
from tallystick.network.wire.transactions import Subject, Transaction
from tallystick.network.wire.transactions.controls import Period
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.history_builder import HOUR_MS
from tests.vectors.levels.scenario import DAY_MS, Scenario

BuildTransactions = Callable[[Scenario, int], list[Transaction]]
"""Returns transactions whose last one, a `Payment` from alice to carol, observes the value."""


class MeasureCase(NamedTuple):
    """How to test one measure."""

    drive: BuildTransactions
    threshold: int
    highest_allowed: int
    period: Period = Period.PAYMENT


def one_payment(s: Scenario, value: int) -> list[Transaction]:
    return [s.payment(s.alice, s.carol, value)]


def two_payments(s: Scenario, value: int) -> list[Transaction]:
    return [s.transfer(s.alice, s.carol, 60), s.payment(s.alice, s.carol, value - 60)]


def many_payments(s: Scenario, value: int) -> list[Transaction]:
    return [s.payment(s.alice, s.carol, 7) for _ in range(value)]


def make_assessed_builder(field: str) -> BuildTransactions:
    def build_transactions(s: Scenario, value: int) -> list[Transaction]:
        payment = s.payment(s.alice, s.carol, 7)
        return [s.assess(s.attester, payment, **{field: value}), payment]

    return build_transactions


CASES = {
    "sent_amount": [
        MeasureCase(one_payment, 100, 100),
        MeasureCase(two_payments, 100, 100, Period.WEEK),
    ],
    "sent_count": [MeasureCase(many_payments, 3, 3, Period.HOUR)],
    "received_amount": [
        MeasureCase(one_payment, 100, 100),
        MeasureCase(two_payments, 100, 100, Period.MONTH),
    ],
    "received_count": [MeasureCase(many_payments, 3, 3, Period.DAY)],
    "balance": [MeasureCase(two_payments, 100, 100)],
    "fraud_score": [MeasureCase(make_assessed_builder("score"), 7_000, 6_999)],
    "screening": [MeasureCase(make_assessed_builder("screening_hit"), 0, 0)],
    "monitoring": [MeasureCase(make_assessed_builder("monitoring_hold"), 0, 0)],
}
MEASURES_BY_NAME = {each.name: each for each in MEASURES.values()}
RESULTS = {ALLOW: "SETTLED", REPORT: "SETTLED", HOLD: HELD, REJECT: "DECLINED"}


def test_every_limit_measure_has_test_case_and_protocol_level() -> None:
    assert {name for name, cases in CASES.items() if cases} == MEASURES_BY_NAME.keys()
    assert set(LEVELS[NEWEST].measures) == MEASURES.keys()


@pytest.mark.parametrize("above", [False, True], ids=["at", "above"])
@pytest.mark.parametrize(
    ("name", "table", "action"),
    [
        pytest.param(name, table, action, id=f"{name}-{table.period.name}-{action}")
        for name, tables in CASES.items()
        for table in tables
        for action in MEASURES_BY_NAME[name].actions
    ],
)
@pytest.mark.control("AML fraud score", "a score at the threshold triggers the rule's action")
def test_limit_triggers_only_above_threshold(
    name: str, table: MeasureCase, action: int, above: bool
) -> None:
    s, measure, value = Scenario(NEWEST), MEASURES_BY_NAME[name], table.highest_allowed + above
    s.expect(s.set_limits(s.compliance, limit_row(name, table.threshold, table.period, action)))
    *earlier, last = s.run(*table.drive(s, value))
    assert (set(earlier) <= {"SETTLED"}, last) == (True, RESULTS[action if above else ALLOW])
    findings: list[Any] = [finding for finding in s.findings() if decode_rule_number(finding.rule)]
    if measure.incoming:
        assert not findings, "the payer's bank must not see the payee's rows"
        findings = list(s.read_controls(s.carol).incoming)
    expected = [((Source.NETWORK, False, measure), action * above, value, table.threshold)]
    actual = [
        (decode_rule_number(finding.rule), finding.outcome, finding.observed, finding.threshold)
        for finding in findings
    ]
    assert actual == (expected if above or not measure.incoming else [])


@pytest.mark.parametrize("late_in_bucket", [False, True])
@pytest.mark.parametrize(
    ("period", "length_ms", "bucket_ms"),
    [
        (Period.HOUR, HOUR_MS, 300_000),
        (Period.DAY, DAY_MS, HOUR_MS),
        (Period.WEEK, 7 * DAY_MS, DAY_MS),
        (Period.MONTH, 31 * DAY_MS, DAY_MS),
    ],
)
@pytest.mark.parametrize(
    "name", [name for name, each in MEASURES_BY_NAME.items() if each.flow is not None]
)
def test_payment_drops_out_of_total_within_one_bucket_after_period_ends(
    name: str, period: Period, length_ms: int, bucket_ms: int, late_in_bucket: bool
) -> None:
    s = Scenario(NEWEST)
    start_ms = (s.now_ms // DAY_MS + 1) * DAY_MS
    s.skip_to(start_ms + late_in_bucket * (bucket_ms - 1))
    s.expect(
        s.set_limits(s.compliance, limit_row(name, 1, period)), s.transfer(s.alice, s.carol, 1)
    )
    s.skip_to(start_ms + length_ms + bucket_ms - 1)
    s.expect((s.transfer(s.alice, s.carol, 1), "DECLINED"))
    s.skip_to(start_ms + length_ms + bucket_ms)
    s.expect(s.transfer(s.alice, s.carol, 1))


@pytest.mark.control("AML fraud score", "the rule defines the outcome for a missing score")
@pytest.mark.parametrize("if_missing", RESULTS)
@pytest.mark.parametrize("name", [name for name, each in MEASURES_BY_NAME.items() if each.attested])
def test_missing_attestation_triggers_configured_fallback_action(
    name: str, if_missing: int
) -> None:
    s = Scenario(NEWEST)
    s.expect(
        s.set_limits(s.compliance, limit_row(name, CASES[name][0].threshold, if_missing=if_missing))
    )
    absent, empty, expired, foreign = (s.payment(s.alice, s.bob, 1) for _ in range(4))
    s.expect(
        s.assess(s.attester, empty),
        s.attest(s.attester, expired, Subject.ASSESSMENT, 0x1_0001_0001, valid_until_ms=s.now_ms),
        s.assign_bank_role(s.birch, "attester", s.carol),
        s.assess(s.carol, foreign, score=0, screening_hit=False, monitoring_hold=False),
    )
    assert set(s.run(absent, empty, expired, foreign)) == {RESULTS[if_missing]}
    assert {s.findings(index)[-1].observed for index in range(4)} == {MISSING}
    assert s.read_controls(s.alice).restrictions == ()
    s.expect((s.transfer(s.alice, s.bob, 1), "DECLINED" if if_missing >= HOLD else "SETTLED"))


def test_threshold_change_keeps_running_total() -> None:
    s = Scenario(NEWEST)
    s.expect(
        s.set_limits(s.compliance, limit_row("sent_amount", 100, Period.DAY)),
        s.transfer(s.alice, s.bob, 80),
    )
    s.expect(
        s.transfer(s.alice, s.bob, 5),
        s.set_limits(s.compliance, limit_row("sent_amount", 90, Period.DAY)),
        (s.transfer(s.alice, s.bob, 6), "DECLINED"),
        s.transfer(s.alice, s.bob, 5),
    )


def list_rings(s: Scenario, account: bytes) -> list[Ring]:
    counters = [
        counter for _, flows in s.read_controls(account).counters for counter in flows if counter
    ]
    return [ring for counter in counters for ring in counter.rings if ring]


def test_new_period_starts_with_zero_total_and_records_start_time() -> None:
    s = Scenario(NEWEST)
    s.expect(s.transfer(s.alice, s.bob, 80))
    since_ms = s.now_ms
    s.expect(
        s.set_limits(s.compliance, limit_row("sent_amount", 100, Period.MONTH)),
        s.transfer(s.alice, s.bob, 100),
    )
    assert [ring.since_ms for ring in list_rings(s, s.alice)] == [since_ms]


def test_total_keeps_accumulating_while_limit_is_inactive() -> None:
    s, weekly = Scenario(NEWEST), limit_row("sent_amount", 100, Period.WEEK)
    s.expect(s.set_limits(s.compliance, weekly), s.transfer(s.alice, s.bob, 60))
    s.expect(s.set_tier(s.alice, 3), s.transfer(s.alice, s.bob, 40))
    s.expect(s.set_tier(s.alice, 2), (s.transfer(s.alice, s.bob, 1), "DECLINED"))


def test_totals_saturate_instead_of_overflowing() -> None:
    s, largest = Scenario(NEWEST), 2**63 - 1
    rows = (
        limit_row("sent_amount", largest, Period.DAY),
        limit_row("sent_amount", 0, Period.HOUR, REPORT),
    )
    s.expect(
        s.change_rules({(1, "EUR"): largest, (4, "EUR"): largest}),
        s.set_limits(s.compliance, *rows),
    )
    s.expect(s.transfer(s.alice, s.bob, 5), (s.transfer(s.alice, s.bob, largest), "ROLLING_TOTAL"))
    assert [finding.observed for finding in s.findings()[-3:]] == [largest] * 3


def test_account_record_size_is_bounded() -> None:
    s, sizes = Scenario(NEWEST), []
    rows = [
        limit_row("sent_count", 99, period) for period in (Period.HOUR, Period.DAY, Period.MONTH)
    ]
    s.expect(s.set_limits(s.compliance, *rows))
    for _ in range(40):
        s.skip_to(s.now_ms + DAY_MS)
        s.expect(s.transfer(s.alice, s.bob, 1))
        sizes.append(sum(len(ring.indexes) for ring in list_rings(s, s.alice)))
    assert sizes[31:] == [0 + 1 + 31] * 9  # the last payment is not in the rings yet
