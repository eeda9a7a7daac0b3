"""Generates the legitimate payments of a simulated customer population, including some that
resemble fraud.

Friends split a bill and one of them forwards the money. A club collects fees. A resident moves
house and pays five new payees large sums in one day. A car is paid for in two parts because of the
limit. A model that had never seen such payments would flag them.
"""

from collections.abc import Callable, Iterator
from random import Random
from typing import Final

from tallystick.services.fraud.synthetic.population import (
    DAY_MS,
    HOUR_MS,
    MINUTE_MS,
    PERSON_LIMIT_MINOR,
    PaymentAttempt,
    Person,
    Town,
)

PAYDAY: Final = 25
RENT_DAY: Final = 1
MONTH_DAYS: Final = 30


def ordinary(dice: Random, town: Town, day: int, midnight_ms: int) -> Iterator[PaymentAttempt]:
    """Yield all legitimate payments of one day, in no particular order."""
    here = [each for each in town.people if each.moves_in <= day]
    for person in here:
        yield from _errands(dice, town, person, midnight_ms)
        if day % MONTH_DAYS == RENT_DAY:
            rent = person.wage_minor * 3 // 10 // 100 * 100
            yield PaymentAttempt(midnight_ms + 8 * HOUR_MS, person.account, person.landlord, rent)
        if day % MONTH_DAYS == PAYDAY:
            when = midnight_ms + 6 * HOUR_MS + dice.randrange(20 * MINUTE_MS)
            yield PaymentAttempt(when, person.employer, person.account, person.wage_minor)
    for shop in town.shops:
        if dice.random() < 0.5:
            when, supplier = _daytime(dice, midnight_ms), dice.choice(town.employers)
            yield PaymentAttempt(when, shop, supplier, int(dice.lognormvariate(11.5, 0.8)))
    for happens, chance in _UNUSUAL_SCENARIOS:
        for _ in range(len(here)):
            if dice.random() < chance:
                yield from happens(dice, town, here, midnight_ms)


def _errands(
    dice: Random, town: Town, person: Person, midnight_ms: int
) -> Iterator[PaymentAttempt]:
    """Yield a resident's everyday payments: purchases, mostly at their usual shops, and occasional
    payments to friends.
    """
    purchases = int(person.purchases + dice.random())
    for _ in range(purchases):
        if dice.random() < 0.03:
            shop = town.account(f"stranger {dice.getrandbits(48)}")
        elif dice.random() < 0.08:
            shop = dice.choice(town.shops)
        else:
            shop = person.shops[int(len(person.shops) * dice.random() ** 2)]
        amount = int(dice.lognormvariate(7.8, 0.9)) + 50
        yield PaymentAttempt(_daytime(dice, midnight_ms), person.account, shop, amount)
    if dice.random() < 0.03:  # insurance, a holiday, a dentist, savings for the children
        stranger = town.account(f"stranger {dice.getrandbits(48)}")
        payee = dice.choice((*town.employers, *town.shops, *person.friends, stranger, stranger))
        amount = min(int(dice.lognormvariate(11.0, 1.0)), PERSON_LIMIT_MINOR)
        yield PaymentAttempt(_daytime(dice, midnight_ms), person.account, payee, amount)
    if dice.random() < 0.06:
        amount = dice.choice((5_00, 10_00, 20_00, 50_00, 100_00))
        yield PaymentAttempt(
            _daytime(dice, midnight_ms), person.account, dice.choice(person.friends), amount
        )


def _shared_bill(
    dice: Random, town: Town, here: list[Person], midnight_ms: int
) -> Iterator[PaymentAttempt]:
    """Yield a split bill: friends pay the host, who pays the restaurant."""
    host, *guests = dice.sample(here, dice.randint(4, 9))
    when, share = midnight_ms + 20 * HOUR_MS, dice.randint(15_00, 80_00)
    for guest in guests:
        when += dice.randrange(5 * MINUTE_MS)
        yield PaymentAttempt(when, guest.account, host.account, share)
    yield PaymentAttempt(
        when + 9 * MINUTE_MS, host.account, dice.choice(town.shops), share * len(guests)
    )


def _club(
    dice: Random, town: Town, here: list[Person], midnight_ms: int
) -> Iterator[PaymentAttempt]:
    """Yield a club's payments: the treasurer collects annual fees over a few days and pays the
    bills later.
    """
    treasurer, *members = dice.sample(here, min(len(here), dice.randint(12, 30)))
    fee = dice.choice((30_00, 60_00, 120_00))
    for member in members:
        when = _daytime(dice, midnight_ms) + dice.randrange(3) * DAY_MS
        yield PaymentAttempt(when, member.account, treasurer.account, fee)
    when = _daytime(dice, midnight_ms) + 5 * DAY_MS
    yield PaymentAttempt(when, treasurer.account, dice.choice(town.shops), fee * len(members) // 2)


def _new_home(
    dice: Random, town: Town, here: list[Person], midnight_ms: int
) -> Iterator[PaymentAttempt]:
    """Yield the payments of a house move: large amounts to several new payees in one day."""
    person = dice.choice(here)
    for payee in dice.sample((*town.shops, *town.employers), dice.randint(3, 6)):
        amount = dice.randint(200_00, 2_500_00)
        yield PaymentAttempt(_daytime(dice, midnight_ms), person.account, payee, amount)


def _car(
    dice: Random, town: Town, here: list[Person], midnight_ms: int
) -> Iterator[PaymentAttempt]:
    """Yield a car purchase: one attempt above the limit, followed by two payments within it."""
    buyer, seller = dice.sample(here, 2)
    when = _daytime(dice, midnight_ms)
    price = PERSON_LIMIT_MINOR + dice.randint(500_00, 4_000_00)
    yield PaymentAttempt(when, buyer.account, seller.account, price)
    yield PaymentAttempt(when + 2 * MINUTE_MS, buyer.account, seller.account, PERSON_LIMIT_MINOR)
    rest = price - PERSON_LIMIT_MINOR
    yield PaymentAttempt(when + 4 * MINUTE_MS, buyer.account, seller.account, rest)


_Scenario = Callable[[Random, Town, list[Person], int], Iterator[PaymentAttempt]]
_UNUSUAL_SCENARIOS: Final[tuple[tuple[_Scenario, float], ...]] = (
    (_shared_bill, 0.002),
    (_club, 0.0002),
    (_new_home, 0.0008),
    (_car, 0.0005),
)
"""Legitimate scenarios that resemble fraud, each with its probability per person per day."""


def _daytime(dice: Random, midnight_ms: int) -> int:
    return midnight_ms + int(dice.triangular(6, 24, 16) * HOUR_MS)
