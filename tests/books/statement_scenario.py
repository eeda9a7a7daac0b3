"""A test network for statements, with two weeks of payments that are settled, rejected, held,
released, denied, cancelled or expired. Some days have no payments.
"""

from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from functools import cache
from random import Random
from zoneinfo import ZoneInfo

from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.transactions import Ruling
from tests.books.held_payment_scenario import people_decide
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CAP_MINOR,
    AccountHolder,
    FakeLedger,
)


@dataclass
class StatementScenario:
    """A test network with payments on some days, and the bookings that they caused."""

    fake_ledger: FakeLedger
    alice: AccountHolder
    """A customer of Alder Bank, like two of the other customers."""
    people: list[AccountHolder]
    bookings: list[tuple[int, bytes, str, int]] = field(default_factory=list)
    """The bookings, as (time, account, asset, change in booked balance)."""
    asked: dict[bytes, tuple[AccountHolder, AccountHolder, int]] = field(default_factory=dict)
    """The held payments, by digest."""

    def seal(self, *payments: tuple[AccountHolder | None, AccountHolder, int, str, bytes]) -> None:
        """Order payments and record their bookings. Held payments are booked when they end."""
        outcomes = self.fake_ledger.seal(*(raw for *_, raw in payments))
        for (payer, payee, amount_minor, asset, _), outcome in zip(
            payments, outcomes, strict=False
        ):
            if outcome.status == Status.HELD and payer is not None:
                self.asked[outcome.digest] = payer, payee, amount_minor
            elif outcome.status == Status.SETTLED and amount_minor:
                self.record_booking(payer, payee, amount_minor, asset)
        self.record_ended_holds(outcomes[len(payments) :])

    def record_ended_holds(self, outcomes: list[Outcome]) -> None:
        for outcome in outcomes:
            payer, payee, amount_minor = self.asked.pop(outcome.digest)
            if outcome.status == Status.SETTLED:
                self.record_booking(payer, payee, amount_minor, "USD")

    def record_booking(
        self, payer: AccountHolder | None, payee: AccountHolder, amount_minor: int, asset: str
    ) -> None:
        if payer is not None:
            self.bookings.append((self.fake_ledger.now_ms, payer.account, asset, -amount_minor))
        self.bookings.append((self.fake_ledger.now_ms, payee.account, asset, amount_minor))


@cache
def build_statement_scenario(seed: int = 11, blocks: int = 24) -> StatementScenario:
    """Return a network with two weeks of payments that are settled, rejected, held, released,
    denied, cancelled or expired.
    """
    rng, network = Random(seed), FakeLedger()
    customers = [network.open(bank) for bank in (ALDER, ALDER, ALDER, BIRCH)]
    scenario = StatementScenario(network, customers[0], customers)
    scenario.seal(
        *(
            (None, customer, 90_000_00, code, network.make_issue(customer, 90_000_00, code))
            for customer in customers
            for code in ("EUR", "JPY", "USD")
            if customer != customers[2] or code == "USD"
        )
    )
    people_decide(network)
    reviewers = {ALDER: network.get_root_holder(ALDER), BIRCH: network.get_root_holder(BIRCH)}
    for _ in range(blocks):
        network.now_ms += rng.choice((0, 60_000, 3_600_000, 9 * 3_600_000, 40 * 3_600_000))
        scenario.seal()  # expire the overdue held payments
        payments = []
        for _ in range(rng.randint(0, 9)):
            payer, payee = rng.sample(customers, 2)
            asset, amount_minor = rng.choice(("EUR", "JPY", "USD")), rng.randint(1, 500_00)
            if rng.random() < 0.3:
                amount_minor = CAP_MINOR + amount_minor
                raw = network.make_holdable_payment(
                    payer, payee, amount_minor, valid_for_ms=rng.choice((0, 600_000))
                )
                payments.append((payer, payee, amount_minor, "USD", raw))
            else:
                if rng.random() < 0.1:
                    amount_minor = CAP_MINOR + 1  # above the limit, so it is rejected
                payments.append(
                    (
                        payer,
                        payee,
                        amount_minor,
                        asset,
                        network.make_transfer(payer, payee, amount_minor, asset),
                    )
                )
        scenario.seal(*payments)
        for digest, (payer, payee, _) in list(scenario.asked.items()):
            if rng.random() < 0.4:
                ruling = rng.choice((Ruling.LET_GO, Ruling.DENY, Ruling.CANCEL))
                reviewer = payer if ruling is Ruling.CANCEL else reviewers[payer.bank]
                scenario.seal(
                    (payer, payee, 0, "USD", network.make_decision(reviewer, digest, ruling))
                )
    network.now_ms += 86_400_000
    scenario.seal()
    return scenario


def to_local_date(time_ms: int, zone: ZoneInfo) -> date:
    return datetime.fromtimestamp(time_ms / 1000, zone).date()


def get_open_day(zone: ZoneInfo) -> date:
    """Return the day of the last block, which is not yet closed in the books."""
    return to_local_date(build_statement_scenario().fake_ledger.blocks[-1].header.time_ms, zone)


def list_closed_days(zone: ZoneInfo) -> list[date]:
    """Return all closed days, starting with the day of the first block."""
    first_day = to_local_date(build_statement_scenario().fake_ledger.blocks[0].header.time_ms, zone)
    return [
        first_day + timedelta(days=offset)
        for offset in range((get_open_day(zone) - first_day).days)
    ]
