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
from tallystick.network.proofs.hold_records import attested_key
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Attest, Change, Payment, Subject, Transaction
from tallystick.node.core.ledger.block_record import BlockRecord, findings_on
from tallystick.node.core.ledger.ledger import Ledger
from tests.sim.checkers import hold

R28 = 28
NOT_JUDGED = frozenset(
    each.number
    for each in (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS, RejectReason.ID_TAKEN)
)


@dataclass(slots=True)
class Scores:
    """A model of the approved scoring service, its attestations, and the score rule, which is the
    same for every tier.
    """

    service: AccountId
    rule: ScoreRule | None
    """The score rule, or None if scoring is disabled."""
    people_minor: int
    """The largest amount that a reviewer may decide on."""
    said: dict[tuple[bytes, bytes], Attest] = field(default_factory=dict)
    """Maps (service, payment digest) to the attestation."""
    seen: Counter[str] = field(default_factory=Counter)
    """How often each case has occurred."""
    _stored: set[tuple[bytes, bytes]] = field(default_factory=set)
    """The keys of `said` that may still be in the state."""

    def played(self, record: BlockRecord, played: Sequence[tuple[Transaction, Outcome]]) -> None:
        """Check the outcomes of the transactions in the next block."""
        rule = self.rule
        for transaction, outcome in played:
            if outcome.reason in NOT_JUDGED:
                continue
            if isinstance(transaction, Attest):
                self._attested(transaction, outcome)
            elif isinstance(transaction, Payment):
                self._judged(rule, transaction, outcome, record)
            elif isinstance(transaction, Change) and outcome.status == Status.SETTLED:
                self._changed(transaction)

    def stored(self, name: str, ledger: Ledger) -> None:
        """Check the attestations stored in a ledger that is at the last checked block."""
        for key in sorted(self._stored):
            until_ms, kept = self.said[key].valid_until_ms, ledger.state.record(attested_key(*key))
            if until_ms >= ledger.time_ms:
                hold(kept is not None, "I10", f"{name} has lost a statement that counts")
            elif until_ms < ledger.state.windows.oldest_ms:
                hold(kept is None, "I10", f"{name} keeps a statement of a closed window")
                self._stored.remove(key)
                self.seen["dropped"] += 1

    def _attested(self, statement: Attest, outcome: Outcome) -> None:
        approved = statement.account == self.service and statement.subject == Subject.SCORE
        wanted = 0 if approved else RejectReason.NOT_APPROVED.number
        hold(outcome.reason == wanted, "I10", f"a statement has reason {outcome.reason}, not {wanted}")  # fmt: skip
        self.seen["said" if approved else "not approved"] += 1
        if approved:
            self.said[statement.account, statement.id] = statement
            self._stored.add((statement.account, statement.id))

    def _changed(self, change: Change) -> None:
        for role in change.roles:
            self.service = role.holder
            self.seen["another service"] += 1
        if change.limits:
            self.rule = ScoreRule.of(change.limits[0].limit_minor)
            self.seen["another rule"] += 1

    def _judged(
        self, rule: ScoreRule | None, payment: Payment, outcome: Outcome, record: BlockRecord
    ) -> None:
        place = f"{outcome.height}/{outcome.index}"
        asks = outcome.reason == RejectReason.A_PERSON_DECIDES.number
        hold(asks == (outcome.status == Status.HELD), "I10", f"a score rejected {place}")
        score = self._score(outcome.digest, record.header.time_ms)
        wants = rule is not None and (
            rule.none_waits if score is None else rule.high_waits and score >= rule.high_points
        )
        waits = wants and payment.amount_minor <= self.people_minor
        hold(not (waits and outcome.status == Status.SETTLED), "I10", f"{place} passed against its score")  # fmt: skip
        kept = findings_on(record, outcome.index)
        if not kept:
            return  # the block was first seen as an outline
        found = SHOWN_FINDINGS.decode(kept).findings
        observed = [each.observed for each in found if each.rule == R28]
        wanted = [] if rule is None else [SCORE_MAX + 1 if score is None else score]
        hold(observed == wanted, "I10", f"{place} was judged by {observed}, not {wanted}")
        within = all(each.observed <= each.threshold for each in found if each.rule != R28)
        if asks and within:
            hold(waits, "I10", f"{place} waits, and no rule objects")
            self.seen["waits without a score" if score is None else "waits for its score"] += 1

    def _score(self, digest: bytes, time_ms: int) -> int | None:
        """Return the payment's currently valid score, or None."""
        statement = self.said.get((self.service, digest))
        if statement is None:
            return None
        counts = statement.valid_until_ms >= time_ms
        self.seen["read" if counts else "expired"] += 1
        return min(statement.value, SCORE_MAX) if counts else None
