"""Generates the legitimate payments that a varied town has in addition to `normal_activity`.

Each fraud pattern in `varied_patterns` has an innocent twin here: family support resembles a
romance scam, a fundraiser resembles a mule's fan-in, and invoices fall just below the legal
threshold. Without them, a model would learn that every large or repeated payment is fraud.
"""

from collections.abc import Callable, Iterator
from random import Random
from typing import Final

from tallystick.services.fraud.synthetic.population import (
    DAY_MS,
    HOUR_MS,
    MINUTE_MS,
    PaymentAttempt,
    Town,
)

Payments = Iterator[PaymentAttempt]


def amount_near(dice: Random, median: float, spread: float = 0.7) -> int:
    """Return a log-normal amount in minor units, often rounded as a customer would type it."""
    amount = int(median * dice.lognormvariate(0, spread)) + 1_00
    step = dice.choice((1, 1, 1_00, 10_00, 50_00))
    return amount // step * step if amount >= 4 * step else amount


def delay(dice: Random, least_ms: int, most_ms: int) -> int:
    """Return a log-uniform delay, so that short delays are more likely than long ones."""
    return int(least_ms * (most_ms / least_ms) ** dice.random())


def resident(dice: Random, town: Town) -> bytes:
    """Return the account of a random resident."""
    return dice.choice(town.people).account


def outsider(dice: Random, town: Town, role: str) -> bytes:
    """Return an unused account. `role` is "person" or "business"."""
    return town.account(f"{role} {dice.getrandbits(48)}")


def firm(dice: Random, town: Town) -> bytes:
    """Return the account of a random shop or employer."""
    return dice.choice((*town.shops, *town.employers))


def standing_payments(dice: Random, town: Town, begin_ms: int, days: int) -> Payments:
    """Yield the recurring payments of a whole period: bills, second incomes, savings, family
    support, suppliers' invoices and owners' drawings.
    """

    def every(period: int, payer: bytes, payee: bytes, usual: int, spread: float) -> Payments:
        for day in range(dice.randrange(period), days, period):
            when = begin_ms + day * DAY_MS + dice.randint(6 * HOUR_MS, 21 * HOUR_MS)
            yield PaymentAttempt(
                when, payer, payee, amount_near(dice, usual, spread) if spread else usual
            )

    billers = [outsider(dice, town, "business") for _ in range(6)]
    for person in (each for each in town.people if not each.moves_in):
        own = person.account
        for biller in dice.sample(billers, dice.randint(0, 3)):
            yield from every(30, own, biller, amount_near(dice, 90_00), dice.choice((0, 0.2)))
        if dice.random() < 0.4:
            wage = amount_near(dice, 1_500_00, 0.5)
            yield from every(dice.choice((7, 14, 14)), firm(dice, town), own, wage, 0.05)
        if dice.random() < 0.2:
            savings = outsider(dice, town, "person")
            yield from every(dice.choice((14, 30)), own, savings, amount_near(dice, 400_00), 0.4)
            yield from every(90, savings, own, amount_near(dice, 1_500_00), 0.6)
        if dice.random() < 0.15:
            usual, spread = amount_near(dice, 200_00), dice.choice((0, 0.5))
            yield from every(dice.choice((7, 14, 30)), own, resident(dice, town), usual, spread)
    for business in (*town.shops, *town.employers):
        for _ in range(dice.randint(1, 4)):
            supplier = dice.choice((firm(dice, town), outsider(dice, town, "business")))
            usual = amount_near(dice, 3_500_00, 1.0)
            yield from every(dice.choice((7, 14, 30)), business, supplier, usual, 0.4)
        if dice.random() < 0.5:
            usual = amount_near(dice, 3_000_00)
            yield from every(dice.choice((14, 30)), business, resident(dice, town), usual, 0.3)


def _private_sale(dice: Random, town: Town, when: int) -> Payments:
    amount = amount_near(dice, dice.choice((40_00, 80_00, 150_00, 400_00)), 1.0)
    yield PaymentAttempt(when, resident(dice, town), resident(dice, town), amount)


def _used_car(dice: Random, town: Town, when: int) -> Payments:
    buyer, seller = resident(dice, town), dice.choice((resident(dice, town), firm(dice, town)))
    price = amount_near(dice, 7_000_00, 0.6)
    if dice.random() < 0.4:
        yield PaymentAttempt(when - delay(dice, HOUR_MS, 5 * DAY_MS), buyer, seller, price // 10)
    yield PaymentAttempt(when, buyer, seller, price)


def _renovation(dice: Random, town: Town, when: int) -> Payments:
    customer, builder = resident(dice, town), firm(dice, town)
    for _ in range(dice.randint(1, 4)):
        yield PaymentAttempt(when, customer, builder, amount_near(dice, 2_000_00))
        when += delay(dice, 4 * DAY_MS, 20 * DAY_MS)


def _windfall(dice: Random, town: Town, when: int) -> Payments:
    """Yield a loan or an insurance payout that is soon spent or saved."""
    person, amount = dice.choice(town.people), amount_near(dice, 6_000_00, 0.9)
    yield PaymentAttempt(when, firm(dice, town), person.account, amount)
    payee = dice.choice((firm(dice, town), firm(dice, town), *person.friends[:1]))
    when += delay(dice, 2 * HOUR_MS, 10 * DAY_MS)
    yield PaymentAttempt(when, person.account, payee, amount * dice.randint(40, 100) // 100)


def _collection(dice: Random, town: Town, when: int) -> Payments:
    """Yield a collection for a gift, a trip or a charity, which the organizer then spends."""
    organizer, usual, total = resident(dice, town), amount_near(dice, 45_00, 0.9), 0
    span_ms = delay(dice, 6 * HOUR_MS, 7 * DAY_MS)
    for _ in range(dice.randint(4, 20)):
        total += (amount := amount_near(dice, usual, 0.4))
        yield PaymentAttempt(
            when + dice.randrange(span_ms), resident(dice, town), organizer, amount
        )
    when += span_ms + delay(dice, HOUR_MS, 4 * DAY_MS)
    yield PaymentAttempt(when, organizer, firm(dice, town), total)


def _new_partner(dice: Random, town: Town, when: int) -> Payments:
    """Yield the shared costs of a new couple or flatmates, which flow in both directions."""
    one, other, usual = resident(dice, town), resident(dice, town), amount_near(dice, 70_00)
    for _ in range(dice.randint(3, 10)):
        payer, payee = (one, other) if dice.random() < 0.7 else (other, one)
        yield PaymentAttempt(when, payer, payee, amount_near(dice, usual))
        when += delay(dice, DAY_MS, 10 * DAY_MS)


def _family_loan(dice: Random, town: Town, when: int) -> Payments:
    person, amount = dice.choice(town.people), amount_near(dice, 1_200_00, 1.0)
    relative = dice.choice(person.friends)
    yield PaymentAttempt(when, person.account, relative, amount)
    yield PaymentAttempt(
        when + delay(dice, 5 * DAY_MS, 40 * DAY_MS), relative, person.account, amount // 2
    )


def _new_supplier(dice: Random, town: Town, when: int) -> Payments:
    payee = dice.choice((firm(dice, town), firm(dice, town), outsider(dice, town, "business")))
    yield PaymentAttempt(when, firm(dice, town), payee, amount_near(dice, 2_500_00, 1.1))


def _refund_or_fee(dice: Random, town: Town, when: int) -> Payments:
    yield PaymentAttempt(
        when, firm(dice, town), resident(dice, town), amount_near(dice, 150_00, 1.3)
    )


def _new_business(dice: Random, town: Town, when: int) -> Payments:
    business, usual = outsider(dice, town, "business"), amount_near(dice, 80_00, 1.0)
    for _ in range(dice.randint(5, 30)):
        yield PaymentAttempt(when, resident(dice, town), business, amount_near(dice, usual))
        if dice.random() < 0.15:
            yield PaymentAttempt(
                when + DAY_MS, business, firm(dice, town), amount_near(dice, 4 * usual)
            )
        when += delay(dice, 20 * MINUTE_MS, 3 * DAY_MS)


def _rarely_used(dice: Random, town: Town, when: int) -> Payments:
    """Yield the payments of a second account that its owner uses again after several weeks."""
    owner, account = resident(dice, town), outsider(dice, town, "person")
    before = when - dice.randint(15, 55) * DAY_MS
    yield PaymentAttempt(before, owner, account, amount_near(dice, 300_00))
    payee = dice.choice((owner, firm(dice, town)))
    yield PaymentAttempt(when, account, payee, amount_near(dice, 600_00, 1.2))


_EVENTS: Final[tuple[tuple[Callable[[Random, Town, int], Payments], float], ...]] = (
    (_private_sale, 0.012),
    (_used_car, 0.0004),
    (_renovation, 0.001),
    (_windfall, 0.0006),
    (_collection, 0.0005),
    (_new_partner, 0.0008),
    (_family_loan, 0.0008),
    (_new_supplier, 0.004),
    (_refund_or_fee, 0.006),
    (_new_business, 0.0002),
    (_rarely_used, 0.001),
)
"""Occasional legitimate events, each with its probability per person per day."""


def occasional_payments(dice: Random, town: Town, begin_ms: int, days: int) -> Payments:
    """Yield the payments of all occasional events in a period, in no particular order."""
    for event, chance in _EVENTS:
        for _ in range(int(chance * days * len(town.people) + dice.random())):
            yield from event(dice, town, begin_ms + dice.randrange(days * DAY_MS))
