"""Generates a simulated population (a town) for synthetic payment data: residents with spending
habits, shops and employers. The same random seed always gives the same population.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from hashlib import sha256
from random import Random
from typing import Final

from tallystick.services.fraud.payment_record import CustomerKind

PERSON_LIMIT_MINOR: Final = 5_000_00
FIRM_LIMIT_MINOR: Final = 1_000_000_00
THRESHOLD_MINOR: Final = 10_000_00
"""The legal reporting threshold in every town."""


@dataclass(frozen=True, slots=True)
class PaymentAttempt:
    time_ms: int
    payer: bytes
    payee: bytes
    amount_minor: int


@dataclass(frozen=True, slots=True)
class Person:
    account: bytes
    wage_minor: int
    employer: bytes
    landlord: bytes
    shops: tuple[bytes, ...]
    """The shops that the resident usually buys from, favourite first."""
    friends: tuple[bytes, ...]
    purchases_per_day: float
    """Average number of purchases per day."""
    opened_day: int
    """The day on which the account is opened; 0 for most residents."""


@dataclass(frozen=True, slots=True)
class Population:
    """A simulated population: the accounts of residents, shops and employers, and the residents'
    spending habits.
    """

    name: str
    people: tuple[Person, ...]
    shops: tuple[bytes, ...]
    employers: tuple[bytes, ...]
    limits: dict[bytes, int] = field(default_factory=dict)
    """The per-payment limit of each account that does not have `PERSON_LIMIT_MINOR`."""
    kinds: dict[bytes, CustomerKind] = field(default_factory=dict)

    def account(self, name: str) -> bytes:
        """Derive the account id of an outsider, such as a fraudster."""
        return derive_account_id(self.name, name)

    def limit(self, account: bytes) -> int:
        return self.limits.get(account, PERSON_LIMIT_MINOR)


Payments = Iterator[PaymentAttempt]
Pattern = Callable[[Random, Population, int], Payments]
"""A function that yields the payments of one case or event, given its start time."""


def derive_account_id(population_name: str, name: str) -> bytes:
    return sha256(f"{population_name}/{name}".encode()).digest()[:20]


def generate_population(rng: Random, name: str, people: int, days: int) -> Population:
    """Generate a simulated population of residents, shops and employers. Some residents arrive
    partway through the simulated period.
    """
    shop_count = max(6, people // 12)
    employer_count = max(3, people // 40)
    shops = tuple(derive_account_id(name, f"shop {number}") for number in range(shop_count))
    employers = tuple(derive_account_id(name, f"firm {number}") for number in range(employer_count))
    accounts = [derive_account_id(name, f"person {number}") for number in range(people)]
    landlords = [*accounts[: max(2, people // 30)], *employers[:2]]
    residents = []
    for account in accounts:
        acquaintances = [peer for peer in rng.sample(accounts, 6) if peer != account]
        residents.append(
            Person(
                account,
                wage_minor=int(rng.lognormvariate(12.4, 0.4)),
                employer=rng.choice(employers),
                landlord=next(
                    candidate for candidate in rng.sample(landlords, 2) if candidate != account
                ),
                shops=tuple(rng.sample(shops, rng.randint(3, 6))),
                friends=tuple(acquaintances[: rng.randint(1, 5)]),
                purchases_per_day=min(rng.lognormvariate(-0.3, 0.6), 5.0),
                opened_day=rng.randrange(days) if rng.random() < 0.12 else 0,
            )
        )
    limits = dict.fromkeys((*shops, *employers), FIRM_LIMIT_MINOR)
    kinds = dict.fromkeys(accounts, CustomerKind.PERSON)
    kinds |= dict.fromkeys(limits, CustomerKind.BUSINESS)
    return Population(name, tuple(residents), shops, employers, limits, kinds)
