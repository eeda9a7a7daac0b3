"""A test network in which a customer's payments above the limit are held for review by the bank."""

from msgspec.structs import replace

from tallystick.contracts.aml.rules.per_payment import R02
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import (
    Attest,
    Change,
    Decide,
    Issue,
    NewLimit,
    NewRole,
    OpenAccount,
    Payment,
    Ruling,
    Subject,
    Transaction,
)
from tallystick.node.core.effects import Answer
from tests.sim.crypto import derive_spend_public_key
from tests.sim.workload import CAP_MINOR
from tests.unit.node.core.upgrade_cluster import BUSY, UpgradeCluster

KEY = 50
BANK = 1
"""The customer's key and the reviewing bank."""


class ReviewNetwork(UpgradeCluster):
    """A network with manual review of customer payments.

    It is set up at protocol level 3, which introduced reviews, and then upgraded to `level`.
    """

    def __init__(
        self, engine: str = "pbft", parameters: Parameters = BUSY, level: int = NEWEST
    ) -> None:
        super().__init__(engine=engine, parameters=parameters)
        self.valid_for_ms = min(30_000, parameters.max_validity_ms // 2)
        self.upgrade_to(3)
        review_limits = (NewLimit(R02, "USD", 2, 10**9, 0, ZERO),)
        score_roles = (NewRole("score", self.root(2), 0, ZERO),)
        self.ordered(0, Change, 0, limits=review_limits, tiers=(), assets=(), roles=score_roles)
        opened = self.ordered(
            BANK,
            OpenAccount,
            BANK,
            keys=(derive_spend_public_key(KEY),),
            threshold=1,
            tier=2,
            seed=bytes(16),
        )
        self.customer = AccountId(opened.opened)
        self.ordered(0, Issue, 0, creditor=self.customer, asset="USD", amount_minor=9 * CAP_MINOR)
        self.upgrade_to(level)

    def upgrade_to(self, level: int) -> None:
        for number in range(self.level(0) + 1, level + 1):
            self.submit_and_wait(self.build_upgrade(level=number, valid_for_ms=self.valid_for_ms))
        assert self.level(0) == level

    def submit_and_wait(self, raw: bytes) -> Answer:
        """Submit a transaction and wait until it is ordered."""
        token = self.submit(0, raw)
        assert self.measure_finality_ms(token) is not None
        return self.replies[token][0]

    def ordered(self, bank: int, kind: type[Transaction], key: int, **fields: object) -> Outcome:
        """Order a transaction from the bank's root account, or from `account` if given, and return
        its outcome.
        """
        common = self._common_fields(bank) | {"valid_until_ms": self.now_ms + self.valid_for_ms}
        response = self.submit_and_wait(self.sign(kind(**(common | fields)), key))  # type: ignore[arg-type]
        return self.outcomes_at(response.height)[response.index]

    def outcomes_at(self, height: int) -> list[Outcome]:
        record = self.get_replica(0).ledger.block(height)
        assert record is not None
        return [OUTCOME.decode(leaf) for leaf in record.outcomes]

    def waits(self) -> Outcome:
        """Order a payment above the customer's limit, which is held for review."""
        return self.ordered(
            BANK,
            Payment,
            KEY,
            account=self.customer,
            creditor=self.root(2),
            asset="USD",
            amount_minor=CAP_MINOR + 1,
            priority=0,
            request=ZERO,
        )

    def attest_score(self, payment: bytes) -> None:
        outcome = self.ordered(
            2, Attest, 2, id=payment, subject=int(Subject.SCORE), value=7, basis=ZERO
        )
        assert outcome.reason == 0

    def decide_payment(self, payment: bytes, ruling: Ruling = Ruling.LET_GO) -> Outcome:
        return self.ordered(
            BANK,
            Decide,
            BANK,
            payment=payment,
            creditor=self.root(2),
            asset="USD",
            amount_minor=CAP_MINOR + 1,
            verdict=int(ruling),
        )


SHORT: Parameters = replace(BUSY, max_validity_ms=70_000)
"""Parameters under which ids become reusable after a few minutes."""


def make_network_with_all_hold_outcomes(
    engine: str = "pbft",
) -> tuple[ReviewNetwork, dict[str, Outcome]]:
    """Return a network with one released, one denied, one expired and one held payment, and the
    first outcome of each.

    The ledger also has one discarded attestation and one that is still valid.
    """
    replicas = ReviewNetwork(engine, SHORT)
    first_outcomes = {name: replicas.waits() for name in ("released", "denied", "lapsed")}
    replicas.decide_payment(first_outcomes["released"].digest)
    replicas.decide_payment(first_outcomes["denied"].digest, Ruling.DENY)
    replicas.attest_score(first_outcomes["denied"].digest)
    replicas.advance_time(140_000)
    first_outcomes["waits"] = replicas.waits()
    replicas.attest_score(first_outcomes["waits"].digest)
    replicas.advance_time(2_000)
    return replicas, first_outcomes
