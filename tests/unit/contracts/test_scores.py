"""Tests for the effect of fraud scores on payments (rule R28), and for attestations that must be
ignored.
"""

import pytest
from msgspec.structs import replace

from tallystick.contracts import check_block, execute_block
from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REPORT
from tallystick.contracts.aml.rules.fraud_score import NO_SCORE
from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, Unit
from tallystick.network.proofs.governance_records import (
    ROLE,
    RULES_KEY,
    SCORES_OFF,
    ScoreRule,
    decode_limits,
    latest_limits,
    role_key,
    setting_digest,
)
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Attest,
    Change,
    NewLimit,
    NewRole,
    Payment,
    Subject,
    Transfer,
)
from tests.unit.contracts.ledger import (
    BANK_A,
    CENTRAL_BANK,
    HOUR_MS,
    PARAMETERS,
    make_checked,
    make_funded_ledger,
    rejection_reason,
)

STRICT = ScoreRule(7_000, high_waits=True, none_waits=True)
HELD, SETTLED = Status.HELD, Status.SETTLED


class ScoringHarness:
    """A test ledger at protocol level 3 with an approved fraud service. Alice's limit per payment
    is 500.
    """

    def __init__(self, rule: ScoreRule = STRICT, people_decide: int | None = 50_000) -> None:
        self.town = make_funded_ledger()
        self.ledger = ledger = self.town.ledger
        ledger.upgrade_to(3)
        if people_decide is not None:
            ledger.set_review_limit(people_decide)
        opened = ledger.execute(*(ledger.opens(BANK_A, "a", [key]) for key in ("service", "other")))
        self.accounts = {"service": opened[0].opened, "other": opened[1].opened}
        self.assign_role("service")
        assert self.set_score_rule(rule.limit).status == Status.SETTLED

    def change(self, **parts: object) -> Outcome:
        fields = {"limits": (), "tiers": (), "assets": (), "roles": ()} | parts
        return self.ledger.execute(
            self.ledger.says(Change, self.ledger.root(CENTRAL_BANK), "cb", **fields)
        )[0]

    def assign_role(self, name: str, role: str = "score") -> None:
        current = self.ledger.records.get(role_key(role))
        new_role = NewRole(
            role, self.accounts[name], 0, setting_digest(current and ROLE.decode(current))
        )
        assert self.change(roles=(new_role,)).status == Status.SETTLED

    def set_score_rule(self, limit: int) -> Outcome:
        current = latest_limits(decode_limits(self.ledger.records[RULES_KEY])).get((28, "USD", 2))
        return self.change(limits=(NewLimit(28, "USD", 2, limit, 0, setting_digest(current)),))

    def payment(self, amount: int = 5) -> Payment:
        until_ms = self.ledger.time_ms + HOUR_MS
        return self.ledger.asks(self.town.alice, self.town.bob, amount, "alice", until_ms=until_ms)

    def build_attestation(
        self, payment: Payment | Transfer, points: int, by: str = "service", **overrides: object
    ) -> Attest:
        fields = {
            "id": make_checked(payment).digest,
            "subject": Subject.SCORE,
            "value": points,
            "basis": bytes(32),
        }
        return self.ledger.says(Attest, self.accounts[by], by, **(fields | overrides))

    def order_with_score(self, payment: Payment, points: int | None = None) -> tuple[int, int, int]:
        """Order the payment and return its status with R28's result and observed value."""
        if points is not None:
            self.ledger.execute(self.build_attestation(payment, points))
        (encoded_findings,) = execute_block(self.ledger, self.ledger.block(payment)).findings
        (finding,) = (
            candidate
            for candidate in SHOWN_FINDINGS.decode(encoded_findings).findings
            if candidate.rule == 28
        )
        assert finding.unit == Unit.BASIS_POINTS
        return self.ledger.execute(payment)[0].status, finding.outcome, finding.observed

    def count_attestations(self) -> int:
        return sum(key.startswith(b"attested/") for key in self.ledger.records)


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
    transfer = harness.ledger.pays(harness.town.alice, harness.town.bob, 5, "alice")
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
