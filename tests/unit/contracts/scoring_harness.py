"""A test ledger whose rules require fraud scores."""

from tallystick.contracts.state_machine import execute_block
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, Unit
from tallystick.network.proofs.governance_records import (
    ROLE,
    RULES_KEY,
    ScoreRule,
    decode_limits,
    latest_limits,
    role_key,
    setting_digest,
)
from tallystick.network.proofs.receipts import Outcome, Status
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
    make_checked,
    make_funded_ledger,
)

STRICT = ScoreRule(7_000, high_waits=True, none_waits=True)


class ScoringHarness:
    """A test ledger at protocol level 3 with an approved fraud service. Alice's limit per payment
    is 500.
    """

    def __init__(self, rule: ScoreRule = STRICT, people_decide: int | None = 50_000) -> None:
        self.fake_ledger = make_funded_ledger()
        self.ledger = ledger = self.fake_ledger.ledger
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
        return self.ledger.asks(
            self.fake_ledger.alice, self.fake_ledger.bob, amount, "alice", until_ms=until_ms
        )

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
