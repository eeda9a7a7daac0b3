"""A test network for statements, with two weeks of payments that are settled, rejected, held,
released, denied, cancelled or expired. Some days have no payments.
"""

from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from functools import cache
from random import Random
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.transactions import Ruling
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CENTRAL, Holder, Town, town_genesis
from tests.books.waiting import people_decide


@dataclass
class Lively:
    """A test network with payments on some days, and the bookings that they caused."""

    town: Town
    alice: Holder
    """A customer of Alder Bank, like two of the other customers."""
    people: list[Holder]
    booked: list[tuple[int, bytes, str, int]] = field(default_factory=list)
    """The bookings, as (time, account, asset, change in booked balance)."""
    asked: dict[bytes, tuple[Holder, Holder, int]] = field(default_factory=dict)
    """The held payments, by digest."""

    def seal(self, *payments: tuple[Holder | None, Holder, int, str, bytes]) -> None:
        """Order payments and record their bookings. Held payments are booked when they end."""
        outcomes = self.town.seal(*(raw for *_, raw in payments))
        for (payer, payee, minor, asset, _), outcome in zip(payments, outcomes, strict=False):
            if outcome.status == Status.HELD and payer is not None:
                self.asked[outcome.digest] = payer, payee, minor
            elif outcome.status == Status.SETTLED and minor:
                self.book(payer, payee, minor, asset)
        self.end(outcomes[len(payments) :])

    def end(self, outcomes: list[Outcome]) -> None:
        for outcome in outcomes:
            payer, payee, minor = self.asked.pop(outcome.digest)
            if outcome.status == Status.SETTLED:
                self.book(payer, payee, minor, "USD")

    def book(self, payer: Holder | None, payee: Holder, minor: int, asset: str) -> None:
        if payer is not None:
            self.booked.append((self.town.now_ms, payer.account, asset, -minor))
        self.booked.append((self.town.now_ms, payee.account, asset, minor))


@cache
def lively(seed: int = 11, blocks: int = 24) -> Lively:
    """Return a network with two weeks of payments that are settled, rejected, held, released,
    denied, cancelled or expired.
    """
    draw, town = Random(seed), Town(replace(town_genesis(), governor=CENTRAL))
    people = [town.open(bank) for bank in (ALDER, ALDER, ALDER, BIRCH)]
    found = Lively(town, people[0], people)
    found.seal(
        *(
            (None, each, 90_000_00, code, town.issues(each, 90_000_00, code))
            for each in people
            for code in ("EUR", "JPY", "USD")
            if each != people[2] or code == "USD"
        )
    )
    people_decide(town)
    officers = {ALDER: town.root(ALDER), BIRCH: town.root(BIRCH)}
    for _ in range(blocks):
        town.now_ms += draw.choice((0, 60_000, 3_600_000, 9 * 3_600_000, 40 * 3_600_000))
        found.seal()  # expire the overdue held payments
        payments = []
        for _ in range(draw.randint(0, 9)):
            payer, payee = draw.sample(people, 2)
            asset, minor = draw.choice(("EUR", "JPY", "USD")), draw.randint(1, 500_00)
            if draw.random() < 0.3:
                minor = CAP_MINOR + minor
                raw = town.may_wait(payer, payee, minor, for_ms=draw.choice((0, 600_000)))
                payments.append((payer, payee, minor, "USD", raw))
            else:
                if draw.random() < 0.1:
                    minor = CAP_MINOR + 1  # above the limit, so it is rejected
                payments.append((payer, payee, minor, asset, town.pays(payer, payee, minor, asset)))
        found.seal(*payments)
        for digest, (payer, payee, _) in list(found.asked.items()):
            if draw.random() < 0.4:
                ruling = draw.choice((Ruling.LET_GO, Ruling.DENY, Ruling.CANCEL))
                officer = payer if ruling is Ruling.CANCEL else officers[payer.bank]
                found.seal((payer, payee, 0, "USD", town.decides(officer, digest, ruling)))
    town.now_ms += 86_400_000
    found.seal()
    return found


def day_of(time_ms: int, zone: ZoneInfo) -> date:
    return datetime.fromtimestamp(time_ms / 1000, zone).date()


def open_day(zone: ZoneInfo) -> date:
    """Return the day of the last block, which is not yet closed in the books."""
    return day_of(lively().town.blocks[-1].header.time_ms, zone)


def closed_days(zone: ZoneInfo) -> list[date]:
    """Return all closed days, starting with the day of the first block."""
    first = day_of(lively().town.blocks[0].header.time_ms, zone)
    return [first + timedelta(days=n) for n in range((open_day(zone) - first).days)]
