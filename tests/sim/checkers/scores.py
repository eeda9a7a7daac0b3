"""Checks fraud score decisions against a simple model that shares no code with the contracts (I10).

A payment is evaluated using the approved service's earlier attestation, if it is still valid, and
the rule set in an earlier block. A score never rejects a payment. An attestation stays in the state
while it is valid, and is removed once its expiry window closes.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS
from tallystick.network.proofs.governance_records import SCORE_MAX, ScoreRule
from tallystick.network.proofs.hold_records import attestation_key
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Attest, Change, Payment, Subject, Transaction
from tallystick.node.core.ledger.block_record import BlockRecord, get_findings
from tallystick.node.core.ledger.ledger import Ledger
from tests.sim.checkers import require

R28 = 28
UNSCORED_REASONS = frozenset(
    each.number
    for each in (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS, RejectReason.ID_TAKEN)
)


@dataclass(slots=True)
class ScoreChecker:
    """A model of the approved scoring service, its attestations, and the score rule, which is the
    same for every tier.
    """

    service: AccountId
    rule: ScoreRule | None
    """The score rule, or None if scoring is disabled."""
    review_limit_minor: int
    """The largest amount that a reviewer may decide on."""
    said: dict[tuple[bytes, bytes], Attest] = field(default_factory=dict)
    """Maps (service, payment digest) to the attestation."""
    case_counts: Counter[str] = field(default_factory=Counter)
    """How often each case has occurred."""
    _stored: set[tuple[bytes, bytes]] = field(default_factory=set)
    """The keys of `said` that may still be in the state."""

    def check_block(
        self, record: BlockRecord, outcomes: Sequence[tuple[Transaction, Outcome]]
    ) -> None:
        """Check the outcomes of the transactions in the next block."""
        rule = self.rule
        for transaction, outcome in outcomes:
            if outcome.reason in UNSCORED_REASONS:
                continue
            if isinstance(transaction, Attest):
                self._check_attestation(transaction, outcome)
            elif isinstance(transaction, Payment):
                self._check_payment(rule, transaction, outcome, record)
            elif isinstance(transaction, Change) and outcome.status == Status.SETTLED:
                self._apply_change(transaction)

    def check_stored_attestations(self, name: str, ledger: Ledger) -> None:
        """Check the attestations stored in a ledger that is at the last checked block."""
        for key in sorted(self._stored):
            until_ms, record = (
                self.said[key].valid_until_ms,
                ledger.state.record(attestation_key(*key)),
            )
            if until_ms >= ledger.time_ms:
                require(record is not None, "I10", f"{name} has lost a statement that counts")
            elif until_ms < ledger.state.windows.oldest_ms:
                require(record is None, "I10", f"{name} keeps a statement of a closed window")
                self._stored.remove(key)
                self.case_counts["dropped"] += 1

    def _check_attestation(self, statement: Attest, outcome: Outcome) -> None:
        is_approved = statement.account == self.service and statement.subject == Subject.SCORE
        expected_reason = 0 if is_approved else RejectReason.NOT_APPROVED.number
        require(
            outcome.reason == expected_reason,
            "I10",
            f"a statement has reason {outcome.reason}, not {expected_reason}",
        )
        self.case_counts["said" if is_approved else "not approved"] += 1
        if is_approved:
            self.said[statement.account, statement.id] = statement
            self._stored.add((statement.account, statement.id))

    def _apply_change(self, change: Change) -> None:
        for role in change.roles:
            self.service = role.holder
            self.case_counts["another service"] += 1
        if change.limits:
            self.rule = ScoreRule.from_limit(change.limits[0].limit_minor)
            self.case_counts["another rule"] += 1

    def _check_payment(
        self, rule: ScoreRule | None, payment: Payment, outcome: Outcome, record: BlockRecord
    ) -> None:
        position = f"{outcome.height}/{outcome.index}"
        needs_review = outcome.reason == RejectReason.A_PERSON_DECIDES.number
        require(
            needs_review == (outcome.status == Status.HELD), "I10", f"a score rejected {position}"
        )
        score = self._find_valid_score(outcome.digest, record.header.time_ms)
        score_requires_review = rule is not None and (
            rule.none_waits if score is None else rule.high_waits and score >= rule.high_points
        )
        should_hold = score_requires_review and payment.amount_minor <= self.review_limit_minor
        require(
            not (should_hold and outcome.status == Status.SETTLED),
            "I10",
            f"{position} passed against its score",
        )
        encoded_findings = get_findings(record, outcome.index)
        if not encoded_findings:
            return  # the block was first seen as an outline
        findings = SHOWN_FINDINGS.decode(encoded_findings).findings
        observed = [finding.observed for finding in findings if finding.rule == R28]
        expected = [] if rule is None else [SCORE_MAX + 1 if score is None else score]
        require(observed == expected, "I10", f"{position} was judged by {observed}, not {expected}")
        is_within_limits = all(
            finding.observed <= finding.threshold for finding in findings if finding.rule != R28
        )
        if needs_review and is_within_limits:
            require(should_hold, "I10", f"{position} waits, and no rule objects")
            self.case_counts[
                "waits without a score" if score is None else "waits for its score"
            ] += 1

    def _find_valid_score(self, digest: bytes, time_ms: int) -> int | None:
        """Return the payment's currently valid score, or None."""
        statement = self.said.get((self.service, digest))
        if statement is None:
            return None
        is_valid = statement.valid_until_ms >= time_ms
        self.case_counts["read" if is_valid else "expired"] += 1
        return min(statement.value, SCORE_MAX) if is_valid else None
