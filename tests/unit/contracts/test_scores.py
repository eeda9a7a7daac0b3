"""Tests for the effect of fraud scores on payments (rule R28), and for attestations that must be
ignored.
"""

import pytest
from msgspec.structs import replace

from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REPORT
from tallystick.contracts.aml.rules.fraud_score import NO_SCORE
from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.contracts.state_machine import check_block
from tallystick.network.proofs.governance_records import (
    SCORES_OFF,
    ScoreRule,
)
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Subject,
)
from tests.unit.contracts.ledger import (
    HOUR_MS,
    PARAMETERS,
    rejection_reason,
)
from tests.unit.contracts.scoring_harness import STRICT, ScoringHarness

HELD, SETTLED = Status.HELD, Status.SETTLED


UNSCORED = HELD, HOLD, NO_SCORE


@pytest.mark.parametrize("high_waits", [False, True])
@pytest.mark.parametrize("none_waits", [False, True])
def test_rule_defines_outcome_for_high_and_missing_scores(
    high_waits: bool, none_waits: bool
) -> None:
    harness = ScoringHarness(ScoreRule(7_000, high_waits, none_waits))
    high = (HELD, HOLD) if high_waits else (SETTLED, REPORT)
    assert [
        harness.order_with_score(harness.payment(), points)
        for points in (0, 6_999, 7_000, 10_000, None)
    ] == [
        (SETTLED, ALLOW, 0),
        (SETTLED, ALLOW, 6_999),
        (*high, 7_000),
        (*high, 10_000),
        UNSCORED if none_waits else (SETTLED, ALLOW, NO_SCORE),
    ]


@pytest.mark.parametrize("points", [NO_SCORE, 2**63 - 1])
def test_score_above_maximum_is_clamped(points: int) -> None:
    harness = ScoringHarness(ScoreRule(10_000))
    assert harness.order_with_score(harness.payment(), points) == (HELD, HOLD, 10_000)


@pytest.mark.parametrize("points", [10_000, None])
def test_score_never_blocks_plain_transfer(points: int | None) -> None:
    harness = ScoringHarness()
    transfer = harness.ledger.pays(harness.fake_ledger.alice, harness.fake_ledger.bob, 5, "alice")
    attestations = [] if points is None else [harness.build_attestation(transfer, points)]
    assert harness.ledger.execute(*attestations, transfer)[-1].status == SETTLED


def test_score_is_only_reported_when_review_is_unavailable() -> None:
    no_review, review_up_to_5 = ScoringHarness(people_decide=None), ScoringHarness(people_decide=5)
    assert no_review.order_with_score(no_review.payment(), 9_000) == (SETTLED, REPORT, 9_000)
    assert no_review.order_with_score(no_review.payment()) == (SETTLED, REPORT, NO_SCORE)
    assert review_up_to_5.order_with_score(review_up_to_5.payment(5), 9_000) == (HELD, HOLD, 9_000)
    assert review_up_to_5.order_with_score(review_up_to_5.payment(6), 9_000) == (
        SETTLED,
        REPORT,
        9_000,
    )


def test_low_score_does_not_lift_limits() -> None:
    harness = ScoringHarness()
    assert harness.order_with_score(harness.payment(501), 0) == (HELD, ALLOW, 0)
    assert harness.order_with_score(harness.payment(50_001), 0) == (Status.REJECTED, ALLOW, 0)


def test_rule_rejects_invalid_values_and_can_be_disabled() -> None:
    harness = ScoringHarness()
    assert STRICT.limit == 501_107_000
    for limit in (10_002, 99_999, 207_000, 2_007_000, 511_107_000, 500_110_001, 2**63 - 1):
        assert rejection_reason(harness.set_score_rule(limit)) is RejectReason.UNKNOWN_RULE, limit
    assert harness.set_score_rule(SCORES_OFF).status == Status.SETTLED
    assert harness.ledger.execute(harness.payment())[0].status == SETTLED


def test_attestation_applies_only_to_its_payment() -> None:
    """An attestation applies neither to a second payment with the same payee and amount nor to a
    larger payment with the same id.
    """
    harness = ScoringHarness()
    small = harness.payment()
    harness.ledger.execute(harness.build_attestation(small, 0))
    assert harness.order_with_score(harness.payment()) == UNSCORED
    assert harness.order_with_score(replace(small, amount_minor=400)) == UNSCORED


def test_attestation_cannot_be_repeated_or_changed() -> None:
    harness = ScoringHarness()
    payment = harness.payment()
    attestation = harness.build_attestation(payment, 9_000)
    harness.ledger.execute(attestation)
    assert (
        check_block(harness.ledger, harness.ledger.block(attestation))
        is RejectReason.ALREADY_ORDERED
    )
    assert (
        rejection_reason(harness.ledger.execute(harness.build_attestation(payment, 0))[0])
        is RejectReason.ID_TAKEN
    )
    assert harness.order_with_score(payment) == (HELD, HOLD, 9_000)


def test_attestation_counts_only_from_current_role_holder() -> None:
    harness = ScoringHarness()
    harness.assign_role("other", "screening")
    unapproved, screened, dismissed = harness.payment(), harness.payment(), harness.payment()
    outcomes = harness.ledger.execute(
        harness.build_attestation(unapproved, 0, "other"),
        harness.build_attestation(screened, 0, "other", subject=Subject.SCREENING),
        harness.build_attestation(dismissed, 0),
    )
    assert [rejection_reason(outcome) for outcome in outcomes] == [
        RejectReason.NOT_APPROVED,
        None,
        None,
    ]
    assert harness.order_with_score(unapproved) == UNSCORED
    harness.assign_role("other")
    assert harness.order_with_score(screened) == UNSCORED, "what it said was no score"
    assert harness.order_with_score(dismissed) == UNSCORED


def test_attestation_is_valid_until_deadline_then_deleted() -> None:
    harness = ScoringHarness()
    in_time, late = harness.payment(), harness.payment()
    until_ms = harness.ledger.time_ms + 10_000
    attestations = [
        harness.build_attestation(payment, 0, valid_until_ms=until_ms)
        for payment in (in_time, late)
    ]
    harness.ledger.execute(*attestations)
    assert harness.ledger.execute(in_time, at_ms=until_ms)[0].status == SETTLED
    assert harness.ledger.execute(late, at_ms=until_ms + 1)[0].status == HELD
    assert harness.count_attestations() == 2
    harness.ledger.execute(at_ms=until_ms + 120_000)
    harness.ledger.execute()
    assert harness.count_attestations() == 0
    assert (
        check_block(harness.ledger, harness.ledger.block(attestations[1]))
        is RejectReason.PAST_DEADLINE
    )


def test_attestation_after_payment_has_no_effect() -> None:
    harness = ScoringHarness()
    payment = harness.payment()
    outcomes = harness.ledger.execute(payment, harness.build_attestation(payment, 0))
    assert [outcome.status for outcome in outcomes] == [HELD, Status.SETTLED]


def test_expiring_old_attestation_keeps_new_one() -> None:
    """The id becomes reusable before the old attestation's window is closed."""
    harness = ScoringHarness()
    payment = harness.payment()
    harness.ledger.execute(harness.build_attestation(payment, 0))
    harness.ledger.time_ms += id_reservation_ms(PARAMETERS) + HOUR_MS
    new_attestation = harness.build_attestation(
        payment, 1, valid_until_ms=harness.ledger.time_ms + HOUR_MS
    )
    assert harness.ledger.execute(new_attestation)[0].status == Status.SETTLED
    for _ in range(3):
        harness.ledger.execute()
    assert harness.count_attestations() == 1
