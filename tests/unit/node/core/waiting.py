"""A test network at protocol level 3 in which a customer's payments above the limit are held for
review by the bank.
"""

from msgspec.structs import replace

from tallystick.contracts.aml.rules.per_payment import R02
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
from tests.sim.crypto import spend_public
from tests.sim.workload import CAP_MINOR
from tests.unit.node.core.raising import BUSY, Levels

KEY = 50
BANK = 1
"""The customer's key and the reviewing bank."""


class Waiting(Levels):
    """A `Levels` network upgraded to protocol level 3, with manual review of customer payments."""

    def __init__(self, engine: str = "pbft", parameters: Parameters = BUSY) -> None:
        super().__init__(engine=engine, parameters=parameters)
        self.valid_for_ms = min(30_000, parameters.max_validity_ms // 2)
        for level in (2, 3):
            self.done(self.raises(level=level, valid_for_ms=self.valid_for_ms))
        people = (NewLimit(R02, "USD", 2, 10**9, 0, ZERO),)
        service = (NewRole("score", self.root(2), 0, ZERO),)
        self.ordered(0, Change, 0, limits=people, tiers=(), assets=(), roles=service)
        opened = self.ordered(BANK, OpenAccount, BANK, keys=(spend_public(KEY),), threshold=1, tier=2, seed=bytes(16))  # fmt: skip
        self.customer = AccountId(opened.opened)
        self.ordered(0, Issue, 0, creditor=self.customer, asset="USD", amount_minor=9 * CAP_MINOR)

    def done(self, raw: bytes) -> Answer:
        """Submit a transaction and wait until it is ordered."""
        token = self.submit(0, raw)
        assert self.answered(token) is not None
        return self.told[token][0]

    def ordered(self, bank: int, kind: type[Transaction], key: int, **fields: object) -> Outcome:
        """Order a transaction from the bank's root account, or from `account` if given, and return
        its outcome.
        """
        common = self._common(bank) | {"valid_until_ms": self.now_ms + self.valid_for_ms}
        answer = self.done(self.sign(kind(**(common | fields)), key))  # type: ignore[arg-type]
        return self.outcomes(answer.height)[answer.index]

    def outcomes(self, height: int) -> list[Outcome]:
        record = self.core(0).ledger.block(height)
        assert record is not None
        return [OUTCOME.decode(leaf) for leaf in record.outcomes]

    def waits(self) -> Outcome:
        """Order a payment above the customer's limit, which is held for review."""
        return self.ordered(
            BANK, Payment, KEY, account=self.customer, creditor=self.root(2), asset="USD",
            amount_minor=CAP_MINOR + 1, priority=0, request=ZERO,
        )  # fmt: skip

    def attests(self, payment: bytes) -> None:
        said = self.ordered(
            2, Attest, 2, id=payment, subject=int(Subject.SCORE), value=7, basis=ZERO
        )
        assert said.reason == 0

    def decides(self, payment: bytes, ruling: Ruling = Ruling.LET_GO) -> Outcome:
        return self.ordered(
            BANK, Decide, BANK, payment=payment, creditor=self.root(2), asset="USD",
            amount_minor=CAP_MINOR + 1, verdict=int(ruling),
        )  # fmt: skip


SHORT: Parameters = replace(BUSY, max_validity_ms=70_000)
"""Parameters under which ids become reusable after a few minutes."""


def with_every_end(engine: str = "pbft") -> tuple[Waiting, dict[str, Outcome]]:
    """Return a network with one released, one denied, one expired and one held payment, and the
    first outcome of each.

    The ledger also has one discarded attestation and one that is still valid.
    """
    lab = Waiting(engine, SHORT)
    began = {name: lab.waits() for name in ("released", "denied", "lapsed")}
    lab.decides(began["released"].digest)
    lab.decides(began["denied"].digest, Ruling.DENY)
    lab.attests(began["denied"].digest)
    lab.pass_time(140_000)
    began["waits"] = lab.waits()
    lab.attests(began["waits"].digest)
    lab.pass_time(2_000)
    return lab, began
