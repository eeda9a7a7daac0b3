"""Tests for AML rules R01 and R04: threshold boundaries, hourly rollover, multiple currencies,
missing limits and the findings in receipts.
"""

import pytest

from tallystick.contracts.aml.active_limits import Limits, active_rules, encode_genesis_rules
from tallystick.contracts.aml.evaluation import evaluate
from tallystick.contracts.aml.explanations import explain_finding
from tallystick.contracts.aml.headroom import compute_headroom
from tallystick.contracts.aml.rule_outcome import RuleOutcome
from tallystick.contracts.aml.rules.per_payment import PaymentCap
from tallystick.contracts.aml.rules.rolling_total import RollingTotal
from tallystick.network.proofs.governance_records import GENESIS_LIMITS, GenesisLimit, GenesisLimits
from tallystick.network.proofs.receipts import Finding, Outcome, Status
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.genesis import RuleEntry
from tallystick.network.wire.reason_codes import RejectReason
from tests.unit.contracts.ledger import (
    CAP,
    HOUR_MS,
    LIMIT,
    START_MS,
    FundedLedger,
    make_funded_ledger,
    make_genesis,
    rejection_reason,
)

ALLOW, HOLD, REJECT = int(RuleOutcome.ALLOW), int(RuleOutcome.HOLD), int(RuleOutcome.REJECT)


@pytest.fixture
def funded() -> FundedLedger:
    return make_funded_ledger()


def pay(place: FundedLedger, amount: int, asset: str = "USD", at_ms: int | None = None) -> Outcome:
    ledger = place.ledger
    if at_ms is not None:
        ledger.time_ms = at_ms
    (outcome,) = ledger.execute(ledger.pays(place.alice, place.bob, amount, "alice", asset=asset))
    return outcome


# -- R01 --


@pytest.mark.control("AML R01", "a payment at the limit settles, and a payment above it does not")
@pytest.mark.parametrize(
    ("amount", "finding", "reason"),
    [
        (CAP - 1, Finding(1, 1, ALLOW, CAP - 1, CAP, 1), None),
        (CAP, Finding(1, 1, ALLOW, CAP, CAP, 0), None),
        (CAP + 1, Finding(1, 1, REJECT, CAP + 1, CAP, 0), RejectReason.CAP_PER_PAYMENT),
    ],
)
def test_payment_cap_is_inclusive(
    funded: FundedLedger, amount: int, finding: Finding, reason: RejectReason | None
) -> None:
    outcome = pay(funded, amount)
    assert outcome.findings[0] == finding
    assert rejection_reason(outcome) is reason


# -- R04 --


@pytest.mark.control("AML R04", "payments settle up to the rolling 24-hour limit, but not above it")
@pytest.mark.parametrize(
    ("last", "finding", "reason"),
    [
        (299, Finding(4, 1, ALLOW, LIMIT - 1, LIMIT, 1), None),
        (300, Finding(4, 1, ALLOW, LIMIT, LIMIT, 0), None),
        (301, Finding(4, 1, HOLD, LIMIT + 1, LIMIT, 300), RejectReason.ROLLING_TOTAL),
    ],
)
def test_rolling_limit_is_inclusive(
    funded: FundedLedger, last: int, finding: Finding, reason: RejectReason | None
) -> None:
    pay(funded, 500)
    pay(funded, 200)
    outcome = pay(funded, last)
    assert outcome.findings[1] == finding
    assert rejection_reason(outcome) is reason


def test_every_receipt_has_findings_for_both_limit_rules(funded: FundedLedger) -> None:
    settled, capped = pay(funded, 100), pay(funded, 2_000)
    for outcome in (settled, capped):
        assert [finding.rule for finding in outcome.findings] == [1, 4]
    assert capped.findings[1] == Finding(4, 1, HOLD, 2_100, LIMIT, 900)
    assert rejection_reason(capped) is RejectReason.CAP_PER_PAYMENT, "REJECT is stronger than HOLD"


def test_payments_in_same_block_count_toward_total(funded: FundedLedger) -> None:
    ledger = funded.ledger
    outcomes = ledger.execute(
        *(ledger.pays(funded.alice, funded.bob, amount, "alice") for amount in (500, 500, 1))
    )
    assert [rejection_reason(outcome) for outcome in outcomes] == [
        None,
        None,
        RejectReason.ROLLING_TOTAL,
    ]
    assert [outcome.findings[1].observed_minor for outcome in outcomes] == [500, 1_000, 1_001]


def test_only_settled_payments_count_toward_limit() -> None:
    funded = make_funded_ledger(usd=100)
    for _ in range(3):
        assert rejection_reason(pay(funded, 501)) is RejectReason.CAP_PER_PAYMENT
        assert rejection_reason(pay(funded, 400)) is RejectReason.INSUFFICIENT_FUNDS
    outcome = pay(funded, 100)
    assert outcome.status == Status.SETTLED
    assert outcome.findings[1].observed_minor == 100


def test_received_payments_do_not_count_toward_limit(funded: FundedLedger) -> None:
    ledger = funded.ledger
    pay(funded, 500)
    (outcome,) = ledger.execute(ledger.pays(funded.bob, funded.alice, 10, "bob"))
    assert outcome.findings[1].observed_minor == 10


def test_currencies_have_separate_windows_and_limits(funded: FundedLedger) -> None:
    pay(funded, 500)
    pay(funded, 500)
    outcome = pay(funded, 4_000, "EUR")
    assert outcome.status == Status.SETTLED
    assert outcome.findings == (
        Finding(1, 1, ALLOW, 4_000, 10 * CAP, 1_000),
        Finding(4, 1, ALLOW, 4_000, 10 * LIMIT, 6_000),
    )
    assert rejection_reason(pay(funded, 1)) is RejectReason.ROLLING_TOTAL


@pytest.mark.parametrize(
    ("minutes_later", "remembered"),
    [
        (0, True),
        (23 * 60, True),
        (24 * 60, True),
        (24 * 60 + 29, True),
        (24 * 60 + 30, False),
        (48 * 60, False),
    ],
)
def test_hourly_bucket_expires_after_25_hours(
    funded: FundedLedger, minutes_later: int, remembered: bool
) -> None:
    """A payment made at half past the hour counts for at least 24 hours and at most 59 minutes
    longer.
    """
    sent_ms = START_MS + HOUR_MS // 2
    pay(funded, 500, at_ms=sent_ms)
    outcome = pay(funded, 1, at_ms=sent_ms + minutes_later * 60_000)
    assert outcome.findings[1].observed_minor == (501 if remembered else 1)


def test_last_millisecond_belongs_to_its_hour(funded: FundedLedger) -> None:
    pay(funded, 500, at_ms=START_MS + HOUR_MS - 1)
    pay(funded, 400, at_ms=START_MS + HOUR_MS)
    assert pay(funded, 1, at_ms=START_MS + 25 * HOUR_MS - 1).findings[1].observed_minor == 901
    assert pay(funded, 1, at_ms=START_MS + 25 * HOUR_MS).findings[1].observed_minor == 402


def count_earlier_buckets(funded: FundedLedger) -> int:
    """Return the number of earlier hourly buckets in Alice's USD window."""
    window = funded.ledger.accounts[funded.alice].window("USD")
    return 0 if window is None else len(window.earlier)


def test_window_keeps_25_hours_and_drops_oldest(
    funded: FundedLedger,
) -> None:
    for hour in range(25):
        outcome = pay(funded, 10 + hour, at_ms=START_MS + hour * HOUR_MS)
    assert outcome.findings[1].observed_minor == sum(range(10, 35))
    assert count_earlier_buckets(funded) == 24
    outcome = pay(funded, 1, at_ms=START_MS + 25 * HOUR_MS)
    assert outcome.findings[1].observed_minor == sum(range(11, 35)) + 1
    assert count_earlier_buckets(funded) == 24


def test_blocks_with_same_timestamp_share_rolling_total(funded: FundedLedger) -> None:
    pay(funded, 500)
    pay(funded, 500)
    assert rejection_reason(pay(funded, 1)) is RejectReason.ROLLING_TOTAL


# -- missing limits --


@pytest.mark.control("AML missing input", "a payment is rejected if a rule has no configured limit")
def test_missing_rule_rejects_payment_and_appears_in_findings() -> None:
    partial_rules = tuple(
        RuleEntry(rule, 1, asset, 2, 100) for rule, asset in ((1, "USD"), (4, "EUR"))
    )
    funded = make_funded_ledger(make_genesis(partial_rules))
    usd, eur = pay(funded, 1), pay(funded, 1, "EUR")
    assert rejection_reason(usd) is rejection_reason(eur) is RejectReason.MISSING_RULE
    assert usd.findings == (Finding(1, 1, ALLOW, 1, 100, 99), Finding(4, 0, HOLD, 1, 0, 0))
    assert eur.findings == (Finding(1, 0, HOLD, 1, 0, 0), Finding(4, 1, ALLOW, 1, 100, 99))


def test_rules_of_other_tier_do_not_apply() -> None:
    assert rejection_reason(pay(make_funded_ledger(tier=1), 1)) is RejectReason.MISSING_RULE


def test_zero_limit_is_not_treated_as_missing_limit() -> None:
    zero_limits = tuple(
        RuleEntry(rule, 1, asset, 2, 0) for rule in (1, 4) for asset in ("USD", "EUR")
    )
    assert (
        rejection_reason(pay(make_funded_ledger(make_genesis(zero_limits)), 1))
        is RejectReason.CAP_PER_PAYMENT
    )


# -- rule evaluation in isolation --


def test_saturated_sum_exceeds_every_limit() -> None:
    limits = Limits(PaymentCap(1, AMOUNT_MINOR_MAX), RollingTotal(1, AMOUNT_MINOR_MAX))
    _, reason_at_limit = evaluate(limits, AMOUNT_MINOR_MAX, 0)
    findings, reason_over_limit = evaluate(limits, 1, AMOUNT_MINOR_MAX)
    assert reason_at_limit is None
    assert reason_over_limit is RejectReason.ROLLING_TOTAL
    assert findings[1] == Finding(4, 1, HOLD, AMOUNT_MINOR_MAX, AMOUNT_MINOR_MAX, 0)


def test_remaining_limit_is_zero_when_total_exceeds_lowered_limit() -> None:
    findings, _ = evaluate(Limits(PaymentCap(1, 10), RollingTotal(2, 5)), 1, 8)
    assert findings[1] == Finding(4, 2, HOLD, 9, 5, 0)


def test_rule_version_applies_from_its_height() -> None:
    entries = (
        GenesisLimit(1, 1, 0, "USD", 2, 100),
        GenesisLimit(1, 2, 10, "USD", 2, 50),
        GenesisLimit(1, 3, 20, "USD", 2, 70),
    )
    record = GENESIS_LIMITS.encode(GenesisLimits(1, entries))
    caps = [active_rules(record, height)["USD", 2].cap for height in (0, 9, 10, 19, 20, 99)]
    assert [(cap.version, cap.limit_minor) for cap in caps if cap] == [
        (1, 100),
        (1, 100),
        (2, 50),
        (2, 50),
        (3, 70),
        (3, 70),
    ]


def test_rules_record_is_independent_of_genesis_order() -> None:
    entries = [
        RuleEntry(4, 1, "USD", 2, 5),
        RuleEntry(1, 1, "EUR", 0, 6),
        RuleEntry(1, 1, "USD", 2, 7),
    ]
    assert encode_genesis_rules(entries) == encode_genesis_rules(reversed(entries))


# -- human-readable findings --


@pytest.mark.control(
    "AML same decision",
    "each decision records the observed value, the limit and the remaining headroom",
)
def test_finding_has_readable_explanation(funded: FundedLedger) -> None:
    explanations = [explain_finding(finding) for finding in pay(funded, 501).findings]
    assert explanations[0] == (
        "R01 version 1 observed 501 against a limit of 500 minor units (amount of a single payment): REJECT, headroom 0."
    )
    assert "whole hours" in explanations[1]
    assert "no limit is set" in explain_finding(Finding(4, 0, HOLD, 1, 0, 0))


def test_remaining_limit_equals_largest_allowed_next_payment(funded: FundedLedger) -> None:
    pay(funded, 500)
    pay(funded, 300)
    ledger = funded.ledger
    account = ledger.accounts[funded.alice]
    rules = active_rules(ledger.record(b"rules"), ledger.height)
    limits = compute_headroom(rules, account.tier, account.window("USD"), "USD", ledger.time_ms)
    assert (limits.cap_minor, limits.limit_minor, limits.sent_minor, limits.headroom_minor) == (
        CAP,
        LIMIT,
        800,
        200,
    )
    assert rejection_reason(pay(funded, limits.headroom_minor + 1)) is RejectReason.ROLLING_TOTAL
    assert pay(funded, limits.headroom_minor).status == Status.SETTLED
    assert (
        compute_headroom(rules, 0, account.window("USD"), "USD", ledger.time_ms).headroom_minor == 0
    )
