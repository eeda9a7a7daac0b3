"""The generated month of the `fraud` demo, with one planted pattern for each starter rule."""

from dataclasses import dataclass, replace
from itertools import count
from operator import attrgetter
from random import Random
from typing import Final

from tallystick.common.time_units import DAY_MS, HOUR_MS
from tallystick.services.fraud.payment_record import CustomerKind
from tallystick.services.fraud.synthetic.held_out_patterns import BLIND_PATTERNS
from tallystick.services.fraud.synthetic.normal_activity import generate_legitimate_day
from tallystick.services.fraud.synthetic.population import (
    FIRM_LIMIT_MINOR,
    PaymentAttempt,
    Population,
    generate_population,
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

    town: Population
    payments: list[PaymentAttempt]
    parts: dict[str, bytes]
    ring: list[PaymentAttempt]
    """The payments of a money mule ring, which are not part of the month."""

    @property
    def accounts(self) -> set[bytes]:
        """Every account that the ledger needs."""
        payments = *self.payments, *self.ring
        parties = {account for payment in payments for account in (payment.payer, payment.payee)}
        return parties | set(self.parts.values())


def is_at_first_bank(account: bytes) -> bool:
    """Return whether `localnet.backdated_network` opens an account at bank-a."""
    return account[0] % BANKS == 0


def generate_month(now_ms: int) -> Month:
    """Generate the 30 days before `now_ms`. Times are whole hours, so each hour is one block."""
    rng = Random(SEED)
    start_ms = (now_ms // DAY_MS - DAYS) * DAY_MS
    town = generate_population(rng, "compliance", PEOPLE, DAYS)
    roles = {role: _pick_account(town, role, role != "listed") for role in NAMES}
    town.limits[roles["structuring"]] = FIRM_LIMIT_MINOR
    town.kinds.update(dict.fromkeys(roles.values(), CustomerKind.PERSON))
    businesses = roles["structuring"], *(person.landlord for person in town.people)
    town.kinds.update(dict.fromkeys(businesses, CustomerKind.BUSINESS))
    days = (generate_legitimate_day(rng, town, day, start_ms + day * DAY_MS) for day in range(DAYS))
    payments = [
        replace(payment, time_ms=payment.time_ms // HOUR_MS * HOUR_MS)
        for day in (*days, _build_planted_payments(town, roles, start_ms))
        for payment in day
        if payment.time_ms < start_ms + DAYS * DAY_MS and payment.payer != payment.payee
    ]
    ring, by_time = BLIND_PATTERNS["layered mules"](rng, town, 0), attrgetter("time_ms")
    return Month(town, sorted(payments, key=by_time), roles, sorted(ring, key=by_time))


def _pick_account(town: Population, role: str, at_first_bank: bool) -> bytes:
    candidates = (town.account(f"{role} {number}") for number in count())
    return next(account for account in candidates if is_at_first_bank(account) == at_first_bank)


def _build_planted_payments(
    town: Population, roles: dict[str, bytes], start_ms: int
) -> list[PaymentAttempt]:
    victim, collector, mule, dealer, dormant = (roles[role_name] for role_name in PATTERNS)
    outsiders = [_pick_account(town, f"outsider {index}", False) for index in range(9)]
    shop = town.shops[0]
    rows = [
        (-20, 12, dormant, shop, 18_40),
        *(
            (1, 12, roles[role_name], shop, 24_90)
            for role_name in (PATTERNS[0], "payer", "namesake")
        ),
        (22, 15, victim, outsiders[0], 4_200_00),
        *(
            (18, 9 + index, outsiders[1 + index], collector, 450_00 + index * 20_00)
            for index in range(4)
        ),
        (20, 10, outsiders[5], mule, 2_300_00),
        (20, 13, mule, outsiders[6], 2_150_00),
        *((23 + index, 11, dealer, outsiders[7], 9_400_00 + index * 150_00) for index in range(3)),
        (28, 16, dormant, outsiders[8], 1_900_00),
    ]
    return [
        PaymentAttempt(start_ms + day * DAY_MS + hour * HOUR_MS, payer, payee, amount_minor)
        for day, hour, payer, payee, amount_minor in rows
    ]
