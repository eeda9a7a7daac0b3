"""Generates the legitimate payments of a simulated customer population, including some that
resemble fraud.

Friends split a bill and one of them forwards the money. A club collects fees. A resident moves
house and pays five new payees large sums in one day. A car is paid for in two parts because of the
limit. A model that had never seen such payments would flag them.
"""

from collections.abc import Callable
from random import Random
from typing import Final

from tallystick.common.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from tallystick.services.fraud.synthetic.population import (
    PERSON_LIMIT_MINOR,
    PaymentAttempt,
    Payments,
    Person,
    Population,
)

PAYDAY: Final = 25
RENT_DAY: Final = 1
MONTH_DAYS: Final = 30


def generate_legitimate_day(
    rng: Random, population: Population, day: int, midnight_ms: int
) -> Payments:
    """Yield all legitimate payments of one day, in no particular order."""
    residents = [resident for resident in population.people if resident.opened_day <= day]
    for person in residents:
        yield from _generate_everyday_payments(rng, population, person, midnight_ms)
        if day % MONTH_DAYS == RENT_DAY:
            rent = person.wage_minor * 3 // 10
            rent -= rent % 100  # whole dollars
            yield PaymentAttempt(midnight_ms + 8 * HOUR_MS, person.account, person.landlord, rent)
        if day % MONTH_DAYS == PAYDAY:
            time_ms = midnight_ms + 6 * HOUR_MS + rng.randrange(20 * MINUTE_MS)
            yield PaymentAttempt(time_ms, person.employer, person.account, person.wage_minor)
    for shop in population.shops:
        if rng.random() < 0.5:
            time_ms = _random_daytime_ms(rng, midnight_ms)
            supplier = rng.choice(population.employers)
            yield PaymentAttempt(time_ms, shop, supplier, int(rng.lognormvariate(11.5, 0.8)))
    for scenario, probability in _UNUSUAL_SCENARIOS:
        for _ in range(len(residents)):
            if rng.random() < probability:
                yield from scenario(rng, population, residents, midnight_ms)


def _generate_everyday_payments(
    rng: Random, population: Population, person: Person, midnight_ms: int
) -> Payments:
    """Yield a resident's purchases, mostly at their usual shops, and payments to friends."""
    purchases = int(person.purchases_per_day + rng.random())
    for _ in range(purchases):
        if rng.random() < 0.03:
            shop = population.account(f"stranger {rng.getrandbits(48)}")
        elif rng.random() < 0.08:
            shop = rng.choice(population.shops)
        else:
            # Squaring favours the first shops in the list.
            shop = person.shops[int(len(person.shops) * rng.random() ** 2)]
        amount = int(rng.lognormvariate(7.8, 0.9)) + 50
        yield PaymentAttempt(_random_daytime_ms(rng, midnight_ms), person.account, shop, amount)
    if rng.random() < 0.03:  # insurance, a holiday, a dentist, savings for the children
        stranger = population.account(f"stranger {rng.getrandbits(48)}")
        payee = rng.choice(
            (*population.employers, *population.shops, *person.friends, stranger, stranger)
        )
        amount = min(int(rng.lognormvariate(11.0, 1.0)), PERSON_LIMIT_MINOR)
        yield PaymentAttempt(_random_daytime_ms(rng, midnight_ms), person.account, payee, amount)
    if rng.random() < 0.06:
        amount = rng.choice((5_00, 10_00, 20_00, 50_00, 100_00))
        time_ms = _random_daytime_ms(rng, midnight_ms)
        yield PaymentAttempt(time_ms, person.account, rng.choice(person.friends), amount)


def _generate_shared_bill(
    rng: Random, population: Population, residents: list[Person], midnight_ms: int
) -> Payments:
    """Yield a split bill: friends pay the host, who pays the restaurant."""
    host, *guests = rng.sample(residents, rng.randint(4, 9))
    time_ms = midnight_ms + 20 * HOUR_MS
    share = rng.randint(15_00, 80_00)
    for guest in guests:
        time_ms += rng.randrange(5 * MINUTE_MS)
        yield PaymentAttempt(time_ms, guest.account, host.account, share)
    yield PaymentAttempt(
        time_ms + 9 * MINUTE_MS, host.account, rng.choice(population.shops), share * len(guests)
    )


def _generate_club_fees(
    rng: Random, population: Population, residents: list[Person], midnight_ms: int
) -> Payments:
    """Yield a club's annual fees, which its treasurer collects over a few days and then spends."""
    treasurer, *members = rng.sample(residents, min(len(residents), rng.randint(12, 30)))
    fee = rng.choice((30_00, 60_00, 120_00))
    for member in members:
        time_ms = _random_daytime_ms(rng, midnight_ms) + rng.randrange(3) * DAY_MS
        yield PaymentAttempt(time_ms, member.account, treasurer.account, fee)
    time_ms = _random_daytime_ms(rng, midnight_ms) + 5 * DAY_MS
    bill_minor = fee * len(members) // 2
    yield PaymentAttempt(time_ms, treasurer.account, rng.choice(population.shops), bill_minor)


def _generate_house_move(
    rng: Random, population: Population, residents: list[Person], midnight_ms: int
) -> Payments:
    """Yield the payments of a house move: large amounts to several new payees in one day."""
    person = rng.choice(residents)
    for payee in rng.sample((*population.shops, *population.employers), rng.randint(3, 6)):
        amount = rng.randint(200_00, 2_500_00)
        yield PaymentAttempt(_random_daytime_ms(rng, midnight_ms), person.account, payee, amount)


def _generate_car_purchase(
    rng: Random, population: Population, residents: list[Person], midnight_ms: int
) -> Payments:
    """Yield a car purchase: one attempt above the limit, followed by two payments within it."""
    buyer, seller = rng.sample(residents, 2)
    time_ms = _random_daytime_ms(rng, midnight_ms)
    price = PERSON_LIMIT_MINOR + rng.randint(500_00, 4_000_00)
    yield PaymentAttempt(time_ms, buyer.account, seller.account, price)
    yield PaymentAttempt(time_ms + 2 * MINUTE_MS, buyer.account, seller.account, PERSON_LIMIT_MINOR)
    remainder = price - PERSON_LIMIT_MINOR
    yield PaymentAttempt(time_ms + 4 * MINUTE_MS, buyer.account, seller.account, remainder)


_Scenario = Callable[[Random, Population, list[Person], int], Payments]
_UNUSUAL_SCENARIOS: Final[tuple[tuple[_Scenario, float], ...]] = (
    (_generate_shared_bill, 0.002),
    (_generate_club_fees, 0.0002),
    (_generate_house_move, 0.0008),
    (_generate_car_purchase, 0.0005),
)
"""Legitimate scenarios that resemble fraud, each with its probability per person per day."""


def _random_daytime_ms(rng: Random, midnight_ms: int) -> int:
    return midnight_ms + int(rng.triangular(6, 24, 16) * HOUR_MS)
