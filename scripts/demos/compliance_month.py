"""The generated month of the `compliance` demo, with one planted pattern for each starter rule."""

from dataclasses import dataclass, replace
from itertools import count
from random import Random
from typing import Final

from tallystick.services.fraud.payment_record import CustomerKind
from tallystick.services.fraud.synthetic.normal_activity import ordinary
from tallystick.services.fraud.synthetic.population import (
    DAY_MS,
    FIRM_LIMIT_MINOR,
    HOUR_MS,
    PaymentAttempt,
    Town,
    generate_town,
)

SEED: Final = 3_000_000
DAYS, PEOPLE = 30, 160
LEDGER_DAYS: Final = 52
"""The ledger is older than the month, so that an account can have been dormant."""
BANKS: Final = 4
NAMES: Final = {
    "large-payment-to-new-payee": "Edda Marrowby",
    "fan-in": "Tobin Quellhorst",
    "pass-through": "Lusia Fennimark",
    "structuring": "Harlowick Motors",
    "dormant-account": "Corvin Ashgrell",
    "payer": "Mirel Dunstavy",
    "namesake": "Oskel Varnok",
    "listed": "Oskel Yurievich Varnik",
}
"""The invented name of each part in the demo. The first five are named after their rule."""
PATTERNS: Final = tuple(NAMES)[:5]


@dataclass(frozen=True, slots=True)
class Month:
    """A town's payments in time order, and the account that plays each part in `NAMES`."""

    town: Town
    payments: list[PaymentAttempt]
    parts: dict[str, bytes]

    @property
    def accounts(self) -> set[bytes]:
        """Every account that the ledger needs."""
        paying = {name for each in self.payments for name in (each.payer, each.payee)}
        return paying | set(self.parts.values())


def is_at_first_bank(account: bytes) -> bool:
    """Return whether `localnet.backdated_network` opens an account at bank-a."""
    return account[0] % BANKS == 0


def generate_month(now_ms: int) -> Month:
    """Generate the 30 days before `now_ms`. Times are whole hours, so each hour is one block."""
    dice, begin_ms = Random(SEED), (now_ms // DAY_MS - DAYS) * DAY_MS
    town = generate_town(dice, "compliance", PEOPLE, DAYS)
    parts = {part: _account(town, part, part != "listed") for part in NAMES}
    town.limits[parts["structuring"]] = FIRM_LIMIT_MINOR
    town.kinds.update(dict.fromkeys(parts.values(), CustomerKind.PERSON))
    businesses = parts["structuring"], *(each.landlord for each in town.people)
    town.kinds.update(dict.fromkeys(businesses, CustomerKind.BUSINESS))
    days = (ordinary(dice, town, day, begin_ms + day * DAY_MS) for day in range(DAYS))
    payments = [
        replace(each, time_ms=each.time_ms // HOUR_MS * HOUR_MS)
        for day in (*days, _planted(town, parts, begin_ms))
        for each in day
        if each.time_ms < begin_ms + DAYS * DAY_MS and each.payer != each.payee
    ]
    return Month(town, sorted(payments, key=lambda each: each.time_ms), parts)


def _account(town: Town, part: str, at_first_bank: bool) -> bytes:
    candidates = (town.account(f"{part} {number}") for number in count())
    return next(each for each in candidates if is_at_first_bank(each) == at_first_bank)


def _planted(town: Town, parts: dict[str, bytes], begin_ms: int) -> list[PaymentAttempt]:
    victim, collector, mule, dealer, sleeper = (parts[each] for each in PATTERNS)
    others, shop = [_account(town, f"outsider {at}", False) for at in range(9)], town.shops[0]
    rows = [
        (-20, 12, sleeper, shop, 18_40),
        *((1, 12, parts[each], shop, 24_90) for each in (PATTERNS[0], "payer", "namesake")),
        (22, 15, victim, others[0], 4_200_00),
        *((18, 9 + at, others[1 + at], collector, 450_00 + at * 20_00) for at in range(4)),
        (20, 10, others[5], mule, 2_300_00),
        (20, 13, mule, others[6], 2_150_00),
        *((23 + at, 11, dealer, others[7], 9_400_00 + at * 150_00) for at in range(3)),
        (28, 16, sleeper, others[8], 1_900_00),
    ]
    return [
        PaymentAttempt(begin_ms + day * DAY_MS + hour * HOUR_MS, payer, payee, minor)
        for day, hour, payer, payee, minor in rows
    ]
