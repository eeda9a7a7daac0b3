"""A test network with a money mule at Alder Bank, and helpers that raise alerts about it. All names
are invented.
"""

from dataclasses import dataclass

from msgspec.structs import replace
from sqlalchemy import Connection

from tallystick.network.proofs.receipts import Outcome
from tallystick.services.compliance.alerts import (
    AlertDetails,
    AlertSide,
    AlertSource,
    NewAlert,
    raise_alerts,
)
from tallystick.services.compliance.screening.hits import ScreenedParty, add_hit
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.visibility import Officer, Viewer
from tallystick.services.personal_data.vault import Vault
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
ANNA = Officer(ALDER, Viewer("token:anna.keller", participant=ALDER))
BIRCH_OFFICER = Officer(BIRCH, Viewer("token:ben.okafor", participant=BIRCH))
THRESHOLD = "8 new payers within 24 hours; the threshold is 5"
LISTED_NAME = "Dorian Velkasz"


@dataclass(frozen=True, slots=True)
class MuleScenario:
    """Eight customers of Birch Bank pay the mule 100, 200, … 800 USD. The mule passes on 3,000 USD,
    has one payment rejected, and has one held.
    """

    fake_ledger: FakeLedger
    mule: AccountHolder
    other: AccountHolder
    """Another customer of Alder Bank."""
    collector: AccountHolder
    received: tuple[Outcome, ...]
    passed_on: Outcome
    held: Outcome

    def make_fan_in_alert(self, payment: int = -1, **overrides: object) -> NewAlert:
        """Return Alder Bank's alert on one of the payments that the mule received."""
        outcome = self.received[payment]
        position = LedgerPosition(outcome.height, outcome.index).position
        fields = {
            "source": AlertSource.RULE,
            "bank": ALDER,
            "key": f"{position} fan-in",
            "title": "Fan-in from new payers",
            "raised_ms": self.fake_ledger.now_ms,
            "account": self.mule.account,
            "side": AlertSide.INCOMING,
            "position": position,
            "details": AlertDetails((THRESHOLD,)),
        }
        return NewAlert(**fields | overrides)

    def store_sanctions_hit(
        self, connection: Connection, vault: Vault, account: bytes | None, matches=()
    ) -> bytes:
        """Store a hit on the payee of the held payment, with its alert. Return the hit's id."""
        party, now_ms = ScreenedParty(LISTED_NAME, "payee"), self.fake_ledger.now_ms
        hit = add_hit(connection, vault, ALDER, party, matches, now_ms)
        details = AlertDetails(
            ("The name matches an alias of the entry, except for one letter",),
            (("Listed name", "VELKAS, Dorian"), ("Entry", "Example list 4711"), ("Born", "1971")),
            LISTED_NAME,
            hit.id.hex(),
        )
        alert = NewAlert(
            AlertSource.SANCTIONS,
            ALDER,
            hit.id.hex(),
            "Example list",
            now_ms,
            account,
            AlertSide.OUTGOING,
            digest=self.held.digest if account else None,
            details=details,
        )
        raise_alerts(connection, [alert], vault)
        return hit.id


def build_mule_scenario() -> MuleScenario:
    network = FakeLedger(replace(make_test_genesis(), governor=CENTRAL))
    mule, other, collector = network.open(ALDER), network.open(ALDER), network.open(BIRCH)
    payers = [network.open(BIRCH) for _ in range(8)]
    network.seal(
        *(network.make_issue(payer, 1_000_00) for payer in payers),
        network.make_issue(other, 90_000_00),
    )
    people_decide(network)
    received = network.seal(
        *(
            network.make_transfer(payer, mule, number * 100_00)
            for number, payer in enumerate(payers, 1)
        )
    )
    passed_on, _ = network.seal(
        network.make_transfer(mule, collector, 3_000_00), network.make_transfer(mule, other, 900_00)
    )
    network.seal(network.make_issue(mule, CAP_MINOR))
    (held,) = network.seal(network.make_holdable_payment(mule, collector, CAP_MINOR + 100_00))
    return MuleScenario(network, mule, other, collector, tuple(received), passed_on, held)
