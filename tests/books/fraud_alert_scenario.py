"""A test network with fraud alerts. No fraud service runs; this module writes its database rows
directly.
"""

from dataclasses import dataclass

import msgspec
from msgspec.structs import replace
from sqlalchemy import Connection, delete, insert

from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.transactions import Ruling
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.tables.fraud import (
    HEALTH,
    NOTICES,
    VERDICT_HISTORY,
    VERDICTS,
    Health,
    Reason,
)
from tests.books.held_payment_scenario import people_decide
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CAP_MINOR,
    CENTRAL,
    AccountHolder,
    FakeLedger,
    make_test_genesis,
)

DAY_MS = 86_400_000
MODEL = bytes.fromhex("553590e1acd1" + "ab" * 26)
NEW_PAYEES = "12 new payees within an hour; usually 1 a week"
MANY_PAYERS = "17 accounts paid the payee within a day, 16 of them for the first time"
AMOUNT = "9 times the payer's usual amount"
PASS_THROUGH = "the payee passes on 97 % of what he gets within a day"
REASONS = (
    Reason(NEW_PAYEES),
    Reason(MANY_PAYERS, True),
    Reason(AMOUNT),
    Reason(PASS_THROUGH, True),
)
SCORES = {
    "yesterday": 7_600,
    "abroad": 8_750,
    "of bob": 10_000,
    "at home": 7_500,
    "of carol": 9_100,
    "let go": 8_000,
    "waits": 9_312,
    "waits, low": 1_200,
}
"""The fraud score of each payment, in ledger order. Scores of 7,500 and above are high."""


@dataclass(frozen=True, slots=True)
class FraudAlertScenario:
    """A test network with fraud alerts.

    Alice and Carol are customers of Alder Bank, and Bob is a customer of Birch Bank. Alice pays Bob
    unless the payment's name says otherwise; in "at home" she pays Carol.
    """

    fake_ledger: FakeLedger
    alice: AccountHolder
    bob: AccountHolder
    outcomes: dict[str, Outcome]
    """The outcomes of the payments in `SCORES`, plus "ordinary", which has no alert, and "settled
    later", the final outcome of "let go".
    """

    def get_position(self, name: str) -> LedgerPosition:
        return LedgerPosition(self.outcomes[name].height, self.outcomes[name].index)

    def write_alerts(self, connection: Connection) -> None:
        """Write the alerts for `SCORES`, and delete all dispositions and health reports."""
        for table in (NOTICES, VERDICTS, VERDICT_HISTORY, HEALTH):
            connection.execute(delete(table))
        rows = [
            {
                "position": self.get_position(name).position,
                "bank": BIRCH if name == "of bob" else ALDER,
                "score": score,
                "is_high": score >= 7_500,
                "model": MODEL,
                "reasons": msgspec.json.encode(REASONS),
            }
            for name, score in SCORES.items()
        ]
        connection.execute(insert(NOTICES), rows)

    def write_health(self, connection: Connection, ago_ms: int = 0, **overrides: object) -> None:
        """Write the health report of a healthy fraud service, with `overrides` overriding its
        fields.
        """
        healthy = Health(
            self.fake_ledger.blocks[-1].header.height, MODEL.hex(), True, 1_000, 9, False
        )
        health = msgspec.json.encode(replace(healthy, **overrides))
        connection.execute(delete(HEALTH))
        row = {"number": 1, "told_ms": self.fake_ledger.now_ms - ago_ms, "health": health}
        connection.execute(insert(HEALTH), row)


def build_fraud_alert_scenario() -> FraudAlertScenario:
    """Return a network with one payment on the first day and all others a day later."""
    network = FakeLedger(replace(make_test_genesis(), governor=CENTRAL))
    alice, bob, carol = network.open(ALDER), network.open(BIRCH), network.open(ALDER)
    network.seal(network.make_issue(alice, 100_000_00))
    people_decide(network)
    (first_outcome,) = network.seal(network.make_transfer(alice, bob, 310_00))
    network.now_ms += DAY_MS
    payments = {
        "abroad": network.make_transfer(alice, bob, 980_00),
        "of bob": network.make_transfer(bob, alice, 45_00),
        "at home": network.make_transfer(alice, carol, 1_250_00),
        "of carol": network.make_transfer(carol, bob, 1_200_00),
        "ordinary": network.make_transfer(alice, bob, 3_50),
        "let go": network.make_holdable_payment(alice, bob, CAP_MINOR + 100_00),
        "waits": network.make_holdable_payment(alice, bob, CAP_MINOR + 200_00),
        "waits, low": network.make_holdable_payment(alice, bob, CAP_MINOR + 300_00),
    }
    outcomes = {"yesterday": first_outcome} | dict(
        zip(payments, network.seal(*payments.values()), strict=True)
    )
    decision = network.make_decision(
        network.get_root_holder(ALDER), outcomes["let go"].digest, Ruling.LET_GO
    )
    _, outcomes["settled later"] = network.seal(decision)
    return FraudAlertScenario(network, alice, bob, outcomes)
