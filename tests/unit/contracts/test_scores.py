"""Tests for the effect of fraud scores on payments (rule R28), and for attestations that must be
ignored.
"""

import pytest
from msgspec.structs import replace

from tallystick.contracts import check_block, execute_block
from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REPORT
from tallystick.contracts.aml.rules.fraud_score import NO_SCORE
from tallystick.contracts.deadlines import id_reserved_ms
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, Unit
from tallystick.network.proofs.governance_records import (
    ROLE,
    RULES_KEY,
    SCORES_OFF,
    ScoreRule,
    latest,
    limits_in,
    replaced,
    role_key,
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
    checked,
    reason_of,
    town,
)

STRICT = ScoreRule(7_000, high_waits=True, none_waits=True)
WAITS, PASSES = Status.HELD, Status.SETTLED


class Scoring:
    """A test ledger at protocol level 3 with an approved fraud service. Alice's limit per payment
    is 500.
    """

    def __init__(self, rule: ScoreRule = STRICT, people_decide: int | None = 50_000) -> None:
        self.town = town()
        self.ledger = ledger = self.town.ledger
        ledger.raise_to(3)
        if people_decide is not None:
            ledger.lets_people_decide(people_decide)
        opened = ledger.play(*(ledger.opens(BANK_A, "a", [key]) for key in ("service", "other")))
        self.accounts = {"service": opened[0].opened, "other": opened[1].opened}
        self.approves("service")
        assert self.rules(rule.limit).status == Status.SETTLED

    def change(self, **parts: object) -> Outcome:
        fields = {"limits": (), "tiers": (), "assets": (), "roles": ()} | parts
        return self.ledger.play(
            self.ledger.says(Change, self.ledger.root(CENTRAL_BANK), "cb", **fields)
        )[0]

    def approves(self, name: str, role: str = "score") -> None:
        before = self.ledger.records.get(role_key(role))
        given = NewRole(role, self.accounts[name], 0, replaced(before and ROLE.decode(before)))
        assert self.change(roles=(given,)).status == Status.SETTLED

    def rules(self, limit: int) -> Outcome:
        before = latest(limits_in(self.ledger.records[RULES_KEY])).get((28, "USD", 2))
        return self.change(limits=(NewLimit(28, "USD", 2, limit, 0, replaced(before)),))

    def payment(self, amount: int = 5) -> Payment:
        until_ms = self.ledger.time_ms + HOUR_MS
        return self.ledger.asks(self.town.alice, self.town.bob, amount, "alice", until_ms=until_ms)

    def says(
        self, payment: Payment | Transfer, points: int, by: str = "service", **other: object
    ) -> Attest:
        said = {
            "id": checked(payment).digest,
            "subject": Subject.SCORE,
            "value": points,
            "basis": bytes(32),
        }
        return self.ledger.says(Attest, self.accounts[by], by, **(said | other))

    def judged(self, payment: Payment, points: int | None = None) -> tuple[int, int, int]:
        """Order the payment and return its status with R28's result and observed value."""
        if points is not None:
            self.ledger.play(self.says(payment, points))
        (shown,) = execute_block(self.ledger, self.ledger.block(payment)).findings
        (found,) = (each for each in SHOWN_FINDINGS.decode(shown).findings if each.rule == 28)
        assert found.unit == Unit.BASIS_POINTS
        return self.ledger.play(payment)[0].status, found.outcome, found.observed

    def statements(self) -> int:
        return sum(key.startswith(b"attested/") for key in self.ledger.records)


UNSCORED = WAITS, HOLD, NO_SCORE


@pytest.mark.control(
    "AML R28", "the rule defines the outcome for a high fraud score and for a missing score"
)
@pytest.mark.parametrize("high_waits", [False, True])
@pytest.mark.parametrize("none_waits", [False, True])
def test_the_rule_says_what_follows_from_a_high_score_and_from_none(
    high_waits: bool, none_waits: bool
) -> None:
    at = Scoring(ScoreRule(7_000, high_waits, none_waits))
    high = (WAITS, HOLD) if high_waits else (PASSES, REPORT)
    assert [at.judged(at.payment(), points) for points in (0, 6_999, 7_000, 10_000, None)] == [
        (PASSES, ALLOW, 0),
        (PASSES, ALLOW, 6_999),
        (*high, 7_000),
        (*high, 10_000),
        UNSCORED if none_waits else (PASSES, ALLOW, NO_SCORE),
    ]


@pytest.mark.parametrize("points", [NO_SCORE, 2**63 - 1])
def test_more_than_the_highest_score_is_the_highest_and_not_none(points: int) -> None:
    at = Scoring(ScoreRule(10_000))
    assert at.judged(at.payment(), points) == (WAITS, HOLD, 10_000)


@pytest.mark.parametrize("points", [10_000, None])
def test_a_score_never_stops_a_transfer(points: int | None) -> None:
    at = Scoring()
    transfer = at.ledger.pays(at.town.alice, at.town.bob, 5, "alice")
    said = [] if points is None else [at.says(transfer, points)]
    assert at.ledger.play(*said, transfer)[-1].status == PASSES


def test_where_no_person_may_decide_a_score_is_noted_and_rejects_nothing() -> None:
    nobody, up_to_5 = Scoring(people_decide=None), Scoring(people_decide=5)
    assert nobody.judged(nobody.payment(), 9_000) == (PASSES, REPORT, 9_000)
    assert nobody.judged(nobody.payment()) == (PASSES, REPORT, NO_SCORE)
    assert up_to_5.judged(up_to_5.payment(5), 9_000) == (WAITS, HOLD, 9_000)
    assert up_to_5.judged(up_to_5.payment(6), 9_000) == (PASSES, REPORT, 9_000)


def test_a_low_score_lifts_no_limit() -> None:
    at = Scoring()
    assert at.judged(at.payment(501), 0) == (WAITS, ALLOW, 0)
    assert at.judged(at.payment(50_001), 0) == (Status.REJECTED, ALLOW, 0)


def test_the_rule_is_switched_off_and_takes_no_number_without_a_meaning() -> None:
    at = Scoring()
    assert STRICT.limit == 501_107_000
    for limit in (10_002, 99_999, 207_000, 2_007_000, 511_107_000, 500_110_001, 2**63 - 1):
        assert reason_of(at.rules(limit)) is RejectReason.UNKNOWN_RULE, limit
    assert at.rules(SCORES_OFF).status == Status.SETTLED
    assert at.ledger.play(at.payment())[0].status == PASSES


def test_a_statement_counts_for_no_other_payment() -> None:
    """An attestation applies neither to a second payment with the same payee and amount nor to a
    larger payment with the same id.
    """
    at = Scoring()
    small = at.payment()
    at.ledger.play(at.says(small, 0))
    assert at.judged(at.payment()) == UNSCORED
    assert at.judged(replace(small, amount_minor=400)) == UNSCORED


def test_a_statement_is_ordered_once_and_its_service_cannot_change_it() -> None:
    at = Scoring()
    payment = at.payment()
    said = at.says(payment, 9_000)
    at.ledger.play(said)
    assert check_block(at.ledger, at.ledger.block(said)) is RejectReason.ALREADY_ORDERED
    assert reason_of(at.ledger.play(at.says(payment, 0))[0]) is RejectReason.ID_TAKEN
    assert at.judged(payment) == (WAITS, HOLD, 9_000)


def test_a_statement_counts_only_from_whoever_has_the_role_now() -> None:
    at = Scoring()
    at.approves("other", "screening")
    strangers, screened, dismissed = at.payment(), at.payment(), at.payment()
    outcomes = at.ledger.play(
        at.says(strangers, 0, "other"),
        at.says(screened, 0, "other", subject=Subject.SCREENING),
        at.says(dismissed, 0),
    )
    assert [reason_of(each) for each in outcomes] == [RejectReason.NOT_APPROVED, None, None]
    assert at.judged(strangers) == UNSCORED
    at.approves("other")
    assert at.judged(screened) == UNSCORED, "what it said was no score"
    assert at.judged(dismissed) == UNSCORED


def test_a_statement_counts_until_its_deadline_and_is_then_forgotten() -> None:
    at = Scoring()
    in_time, late = at.payment(), at.payment()
    until_ms = at.ledger.time_ms + 10_000
    old = [at.says(each, 0, valid_until_ms=until_ms) for each in (in_time, late)]
    at.ledger.play(*old)
    assert at.ledger.play(in_time, at_ms=until_ms)[0].status == PASSES
    assert at.ledger.play(late, at_ms=until_ms + 1)[0].status == WAITS
    assert at.statements() == 2
    at.ledger.play(at_ms=until_ms + 120_000)
    at.ledger.play()
    assert at.statements() == 0
    assert check_block(at.ledger, at.ledger.block(old[1])) is RejectReason.PAST_DEADLINE


def test_a_statement_after_its_payment_changes_nothing() -> None:
    at = Scoring()
    payment = at.payment()
    outcomes = at.ledger.play(payment, at.says(payment, 0))
    assert [each.status for each in outcomes] == [WAITS, Status.SETTLED]


def test_after_a_long_outage_an_old_statement_does_not_take_a_new_one_with_it() -> None:
    """The id becomes reusable before the old attestation's window is closed."""
    at = Scoring()
    payment = at.payment()
    at.ledger.play(at.says(payment, 0))
    at.ledger.time_ms += id_reserved_ms(PARAMETERS) + HOUR_MS
    again = at.says(payment, 1, valid_until_ms=at.ledger.time_ms + HOUR_MS)
    assert at.ledger.play(again)[0].status == Status.SETTLED
    for _ in range(3):
        at.ledger.play()
    assert at.statements() == 1
