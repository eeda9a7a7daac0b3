"""A test network with a money mule at Alder Bank, and helpers that raise alerts about it. All names
are invented.
"""

from dataclasses import dataclass

from msgspec.structs import replace
from sqlalchemy import Connection

from tallystick.network.proofs.receipts import Outcome
from tallystick.services.books.cursor import Place
from tallystick.services.books.officer import Officer
from tallystick.services.books.store.alerts import (
    AlertDetails,
    AlertSide,
    AlertSource,
    NewAlert,
    raise_alerts,
)
from tallystick.services.books.store.screening_hits import ScreenedParty, add_hit
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.vault import Vault
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CENTRAL, Holder, Town, town_genesis
from tests.books.waiting import people_decide

DAY_MS = 86_400_000
ANNA = Officer(ALDER, Viewer("token:anna.keller", participant=ALDER))
BIRCH_OFFICER = Officer(BIRCH, Viewer("token:ben.okafor", participant=BIRCH))
THRESHOLD = "8 new payers within 24 hours; the threshold is 5"
LISTED_NAME = "Dorian Velkasz"


@dataclass(frozen=True, slots=True)
class MuleTown:
    """Eight customers of Birch Bank pay the mule 100, 200, … 800 USD. The mule passes on 3,000 USD,
    has one payment rejected, and has one held.
    """

    town: Town
    mule: Holder
    other: Holder
    """Another customer of Alder Bank."""
    collector: Holder
    received: tuple[Outcome, ...]
    passed_on: Outcome
    held: Outcome

    def fan_in(self, payment: int = -1, **changed: object) -> NewAlert:
        """Return Alder Bank's alert on one of the payments that the mule received."""
        outcome = self.received[payment]
        position = Place(outcome.height, outcome.index).position
        fields = {
            "source": AlertSource.RULE,
            "bank": ALDER,
            "key": f"{position} fan-in",
            "title": "Fan-in from new payers",
            "raised_ms": self.town.now_ms,
            "account": self.mule.account,
            "side": AlertSide.INCOMING,
            "position": position,
            "details": AlertDetails((THRESHOLD,)),
        }
        return NewAlert(**fields | changed)

    def raise_hit(self, connection: Connection, vault: Vault, account: bytes | None) -> bytes:
        """Store a hit on the payee of the held payment, with its alert. Return the hit's id."""
        party, now_ms = ScreenedParty(LISTED_NAME, "payee"), self.town.now_ms
        hit = add_hit(connection, vault, ALDER, party, (), now_ms)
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


def mule_town() -> MuleTown:
    town = Town(replace(town_genesis(), governor=CENTRAL))
    mule, other, collector = town.open(ALDER), town.open(ALDER), town.open(BIRCH)
    payers = [town.open(BIRCH) for _ in range(8)]
    town.seal(*(town.issues(each, 1_000_00) for each in payers), town.issues(other, 90_000_00))
    people_decide(town)
    received = town.seal(*(town.pays(each, mule, at * 100_00) for at, each in enumerate(payers, 1)))
    passed_on, _ = town.seal(town.pays(mule, collector, 3_000_00), town.pays(mule, other, 900_00))
    town.seal(town.issues(mule, CAP_MINOR))
    (held,) = town.seal(town.may_wait(mule, collector, CAP_MINOR + 100_00))
    return MuleTown(town, mule, other, collector, tuple(received), passed_on, held)
