"""Generates the legitimate payments that a varied town has in addition to `normal_activity`.

Each fraud pattern in `varied_patterns` has an innocent twin here: family support resembles a
romance scam, a fundraiser resembles a mule's fan-in, and invoices fall just below the legal
threshold. Without them, a model would learn that every large or repeated payment is fraud.
"""

from random import Random
from typing import Final

from tallystick.common.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from tallystick.services.fraud.synthetic.population import (
    Pattern,
    PaymentAttempt,
    Payments,
    Population,
)


def random_amount_near(rng: Random, median: float, spread: float = 0.7) -> int:
    """Return a log-normal amount in minor units, often rounded as a customer would type it."""
    amount = int(median * rng.lognormvariate(0, spread)) + 1_00
    step = rng.choice((1, 1, 1_00, 10_00, 50_00))
    return amount // step * step if amount >= 4 * step else amount


def random_delay_ms(rng: Random, min_ms: int, max_ms: int) -> int:
    """Return a log-uniform delay, so that short delays are more likely than long ones."""
    return int(min_ms * (max_ms / min_ms) ** rng.random())


def random_resident(rng: Random, population: Population) -> bytes:
    return rng.choice(population.people).account


def random_external_account(rng: Random, population: Population, role: str) -> bytes:
    """Return an unused account. `role` is "person" or "business"."""
    return population.account(f"{role} {rng.getrandbits(48)}")


def random_business(rng: Random, population: Population) -> bytes:
    """Return the account of a random shop or employer."""
    return rng.choice((*population.shops, *population.employers))


def generate_recurring_payments(
    rng: Random, population: Population, begin_ms: int, days: int
) -> Payments:
    """Yield the recurring payments of a whole period: bills, second incomes, savings, family
    support, suppliers' invoices and owners' drawings.
    """

    def repeat_every(
        period_days: int, payer: bytes, payee: bytes, median: int, spread: float
    ) -> Payments:
        for day in range(rng.randrange(period_days), days, period_days):
            time_ms = begin_ms + day * DAY_MS + rng.randint(6 * HOUR_MS, 21 * HOUR_MS)
            amount = random_amount_near(rng, median, spread) if spread else median
            yield PaymentAttempt(time_ms, payer, payee, amount)

    billers = [random_external_account(rng, population, "business") for _ in range(6)]
    for person in population.people:
        if person.opened_day:
            continue
        account = person.account
        for biller in rng.sample(billers, rng.randint(0, 3)):
            median = random_amount_near(rng, 90_00)
            yield from repeat_every(30, account, biller, median, spread=rng.choice((0, 0.2)))
        if rng.random() < 0.4:
            wage = random_amount_near(rng, 1_500_00, spread=0.5)
            interval_days = rng.choice((7, 14, 14))
            employer = random_business(rng, population)
            yield from repeat_every(interval_days, employer, account, wage, spread=0.05)
        if rng.random() < 0.2:
            savings = random_external_account(rng, population, "person")
            interval_days = rng.choice((14, 30))
            deposit = random_amount_near(rng, 400_00)
            yield from repeat_every(interval_days, account, savings, deposit, spread=0.4)
            withdrawal = random_amount_near(rng, 1_500_00)
            yield from repeat_every(90, savings, account, withdrawal, spread=0.6)
        if rng.random() < 0.15:
            median = random_amount_near(rng, 200_00)
            spread = rng.choice((0, 0.5))
            interval_days = rng.choice((7, 14, 30))
            relative = random_resident(rng, population)
            yield from repeat_every(interval_days, account, relative, median, spread)
    for business in (*population.shops, *population.employers):
        for _ in range(rng.randint(1, 4)):
            local_supplier = random_business(rng, population)
            external_supplier = random_external_account(rng, population, "business")
            supplier = rng.choice((local_supplier, external_supplier))
            median = random_amount_near(rng, 3_500_00, spread=1.0)
            yield from repeat_every(rng.choice((7, 14, 30)), business, supplier, median, spread=0.4)
        if rng.random() < 0.5:
            median = random_amount_near(rng, 3_000_00)
            interval_days = rng.choice((14, 30))
            owner = random_resident(rng, population)
            yield from repeat_every(interval_days, business, owner, median, spread=0.3)


def _generate_private_sale(rng: Random, population: Population, time_ms: int) -> Payments:
    amount = random_amount_near(rng, rng.choice((40_00, 80_00, 150_00, 400_00)), 1.0)
    yield PaymentAttempt(
        time_ms, random_resident(rng, population), random_resident(rng, population), amount
    )


def _generate_used_car_sale(rng: Random, population: Population, time_ms: int) -> Payments:
    buyer = random_resident(rng, population)
    seller = rng.choice((random_resident(rng, population), random_business(rng, population)))
    price = random_amount_near(rng, 7_000_00, 0.6)
    if rng.random() < 0.4:
        yield PaymentAttempt(
            time_ms - random_delay_ms(rng, HOUR_MS, 5 * DAY_MS), buyer, seller, price // 10
        )
    yield PaymentAttempt(time_ms, buyer, seller, price)


def _generate_renovation(rng: Random, population: Population, time_ms: int) -> Payments:
    customer = random_resident(rng, population)
    builder = random_business(rng, population)
    for _ in range(rng.randint(1, 4)):
        yield PaymentAttempt(time_ms, customer, builder, random_amount_near(rng, 2_000_00))
        time_ms += random_delay_ms(rng, 4 * DAY_MS, 20 * DAY_MS)


def _generate_windfall(rng: Random, population: Population, time_ms: int) -> Payments:
    """Yield a loan or an insurance payout that is soon spent or saved."""
    person = rng.choice(population.people)
    amount = random_amount_near(rng, 6_000_00, 0.9)
    yield PaymentAttempt(time_ms, random_business(rng, population), person.account, amount)
    payee = rng.choice(
        (random_business(rng, population), random_business(rng, population), *person.friends[:1])
    )
    time_ms += random_delay_ms(rng, 2 * HOUR_MS, 10 * DAY_MS)
    yield PaymentAttempt(time_ms, person.account, payee, amount * rng.randint(40, 100) // 100)


def _generate_fundraiser(rng: Random, population: Population, time_ms: int) -> Payments:
    """Yield a collection for a gift, a trip or a charity, which the organizer then spends."""
    organizer = random_resident(rng, population)
    median = random_amount_near(rng, 45_00, 0.9)
    total = 0
    span_ms = random_delay_ms(rng, 6 * HOUR_MS, 7 * DAY_MS)
    for _ in range(rng.randint(4, 20)):
        total += (amount := random_amount_near(rng, median, 0.4))
        yield PaymentAttempt(
            time_ms + rng.randrange(span_ms), random_resident(rng, population), organizer, amount
        )
    time_ms += span_ms + random_delay_ms(rng, HOUR_MS, 4 * DAY_MS)
    yield PaymentAttempt(time_ms, organizer, random_business(rng, population), total)


def _generate_shared_costs(rng: Random, population: Population, time_ms: int) -> Payments:
    """Yield the shared costs of a new couple or flatmates, which flow in both directions."""
    first = random_resident(rng, population)
    second = random_resident(rng, population)
    median = random_amount_near(rng, 70_00)
    for _ in range(rng.randint(3, 10)):
        payer, payee = (first, second) if rng.random() < 0.7 else (second, first)
        yield PaymentAttempt(time_ms, payer, payee, random_amount_near(rng, median))
        time_ms += random_delay_ms(rng, DAY_MS, 10 * DAY_MS)


def _generate_family_loan(rng: Random, population: Population, time_ms: int) -> Payments:
    person = rng.choice(population.people)
    amount = random_amount_near(rng, 1_200_00, 1.0)
    relative = rng.choice(person.friends)
    yield PaymentAttempt(time_ms, person.account, relative, amount)
    yield PaymentAttempt(
        time_ms + random_delay_ms(rng, 5 * DAY_MS, 40 * DAY_MS),
        relative,
        person.account,
        amount // 2,
    )


def _generate_new_supplier(rng: Random, population: Population, time_ms: int) -> Payments:
    payee = rng.choice(
        (
            random_business(rng, population),
            random_business(rng, population),
            random_external_account(rng, population, "business"),
        )
    )
    yield PaymentAttempt(
        time_ms, random_business(rng, population), payee, random_amount_near(rng, 2_500_00, 1.1)
    )


def _generate_refund_or_fee(rng: Random, population: Population, time_ms: int) -> Payments:
    yield PaymentAttempt(
        time_ms,
        random_business(rng, population),
        random_resident(rng, population),
        random_amount_near(rng, 150_00, 1.3),
    )


def _generate_new_business(rng: Random, population: Population, time_ms: int) -> Payments:
    """Yield a new business's first sales, and its occasional payments to suppliers."""
    business = random_external_account(rng, population, "business")
    median = random_amount_near(rng, 80_00, 1.0)
    for _ in range(rng.randint(5, 30)):
        customer = random_resident(rng, population)
        yield PaymentAttempt(time_ms, customer, business, random_amount_near(rng, median))
        if rng.random() < 0.15:
            supplier = random_business(rng, population)
            amount = random_amount_near(rng, 4 * median)
            yield PaymentAttempt(time_ms + DAY_MS, business, supplier, amount)
        time_ms += random_delay_ms(rng, 20 * MINUTE_MS, 3 * DAY_MS)


def _generate_account_reactivation(rng: Random, population: Population, time_ms: int) -> Payments:
    """Yield the payments of a second account that its owner uses again after several weeks."""
    owner = random_resident(rng, population)
    account = random_external_account(rng, population, "person")
    funded_ms = time_ms - rng.randint(15, 55) * DAY_MS
    yield PaymentAttempt(funded_ms, owner, account, random_amount_near(rng, 300_00))
    payee = rng.choice((owner, random_business(rng, population)))
    yield PaymentAttempt(time_ms, account, payee, random_amount_near(rng, 600_00, 1.2))


_EVENTS: Final[tuple[tuple[Pattern, float], ...]] = (
    (_generate_private_sale, 0.012),
    (_generate_used_car_sale, 0.0004),
    (_generate_renovation, 0.001),
    (_generate_windfall, 0.0006),
    (_generate_fundraiser, 0.0005),
    (_generate_shared_costs, 0.0008),
    (_generate_family_loan, 0.0008),
    (_generate_new_supplier, 0.004),
    (_generate_refund_or_fee, 0.006),
    (_generate_new_business, 0.0002),
    (_generate_account_reactivation, 0.001),
)
"""Occasional legitimate events, each with its probability per person per day."""


def generate_occasional_payments(
    rng: Random, population: Population, begin_ms: int, days: int
) -> Payments:
    """Yield the payments of all occasional events in a period, in no particular order."""
    for event, probability in _EVENTS:
        for _ in range(int(probability * days * len(population.people) + rng.random())):
            yield from event(rng, population, begin_ms + rng.randrange(days * DAY_MS))
