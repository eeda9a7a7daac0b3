"""Five fraud and laundering patterns for blind evaluation, modelled on public typology reports.

They were written without knowledge of the model's features. They are never used in training and
must not be tuned to a model's results. Their labels are model-labelled. Every payment in a case is
labelled as fraud, both the victim's and those that move the money on.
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


def generate_layered_mules(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate layering: victims pay mules, who keep a fee and forward the rest through further
    mules to a cash-out account.
    """
    # The first five residents are possible victims. The other six form layers of two mules.
    residents = _sample_residents(rng, population, 11)
    victims = residents[: rng.randint(2, 5)]
    mules = [_pick_mule_account(rng, population, resident) for resident in residents[5:]]
    layers = [mules[:2], mules[2:4], mules[4:]][: rng.randint(2, 3)]
    exits = [_random_new_account(rng, population), rng.choice(population.shops)]
    for victim in victims:
        time_ms = _shift_to_daytime(rng, begin_ms + rng.randrange(DAY_MS))
        holder = rng.choice(layers[0])
        amount = _random_amount(rng, 900_00, 120_00, population.limit(victim))
        yield PaymentAttempt(time_ms, victim, holder, amount)
        for layer in layers[1:]:
            time_ms = _add_random_delay(rng, time_ms, 5 * MINUTE_MS, 10 * HOUR_MS)
            payee = rng.choice(layer)
            amount = _deduct_fee(rng, amount)
            yield PaymentAttempt(time_ms, holder, payee, amount)
            holder = payee
        yield from _generate_cash_out(rng, time_ms, holder, exits, amount)


def generate_safe_account_scam(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate a safe-account scam: a caller posing as the bank persuades a victim to move savings,
    in several payments, to accounts that are then emptied.
    """
    victim, *residents = _sample_residents(rng, population, 3)
    mule_count = rng.randint(1, 2)
    mules = [_pick_mule_account(rng, population, resident) for resident in residents[:mule_count]]
    exits = [_random_new_account(rng, population), rng.choice(population.shops)]
    time_ms = _shift_to_daytime(rng, begin_ms)
    typical_amount = _random_amount(rng, 1_100_00, 200_00, 4_000_00)
    for _ in range(rng.randint(2, 5)):
        mule = rng.choice(mules)
        amount = _random_amount(rng, typical_amount, 60_00, population.limit(victim))
        yield PaymentAttempt(time_ms, victim, mule, amount)
        yield from _generate_cash_out(rng, time_ms, mule, exits, amount)
        calls_again = rng.random() < 0.25
        time_ms += rng.randint(4 * MINUTE_MS, 40 * MINUTE_MS)
        if calls_again:
            time_ms = _add_random_delay(rng, time_ms, 2 * HOUR_MS, 8 * HOUR_MS)


def generate_purchase_scam(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate a purchase scam: a seller charges many buyers for nonexistent goods, asks some for
    extra fees, and withdraws the proceeds.
    """
    resident, *buyers = _sample_residents(rng, population, rng.randint(5, 13))
    seller = _pick_mule_account(rng, population, resident)
    boss = _random_new_account(rng, population)
    price = _random_amount(rng, 130_00, 25_00, 900_00)
    duration_ms = rng.randint(6 * HOUR_MS, 3 * DAY_MS)
    sales = []
    for buyer in buyers:
        time_ms = _shift_to_daytime(rng, begin_ms + rng.randrange(duration_ms))
        quantity = rng.choice((1, 1, 1, 2))
        amount = _round_randomly(rng, price * quantity * rng.randint(75, 110) // 100)
        sales.append(PaymentAttempt(time_ms, buyer, seller, amount))
        if rng.random() < 0.2:  # delivery, or insurance
            time_ms = _add_random_delay(rng, time_ms, 20 * MINUTE_MS, 8 * HOUR_MS)
            fee = _random_amount(rng, median=25_00, minimum=5_00, maximum=120_00)
            sales.append(PaymentAttempt(time_ms, buyer, seller, fee))
    sales.sort(key=lambda attempt: attempt.time_ms)
    balance = 0
    for number, sale in enumerate(sales, 1):
        yield sale
        balance += sale.amount_minor
        if number == len(sales) or rng.random() < 0.2:
            amount = min(_deduct_fee(rng, balance), population.limit(seller))
            time_ms = _add_random_delay(rng, sale.time_ms, 10 * MINUTE_MS, 8 * HOUR_MS)
            yield PaymentAttempt(time_ms, seller, boss, amount)
            balance -= amount


def generate_invoice_redirection(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate invoice redirection: businesses pay a supplier's invoices to an account given in a
    forged letter, and the money is then dispersed.
    """
    resident, *accomplices = _sample_residents(rng, population, 4)
    impostor = _pick_mule_account(rng, population, resident)
    exits = [
        *(_pick_mule_account(rng, population, accomplice) for accomplice in accomplices),
        rng.choice(population.employers),
    ]
    firms = rng.sample(population.shops, rng.randint(1, 3))
    for _ in range(rng.randint(2, 4)):
        day_ms = (begin_ms // DAY_MS + rng.randint(1, 3)) * DAY_MS
        time_ms = day_ms + rng.randint(8 * HOUR_MS, 18 * HOUR_MS)
        invoice = _random_amount(rng, 1_800_00, 300_00, 12_000_00)
        yield PaymentAttempt(time_ms, rng.choice(firms), impostor, invoice)
        part_count = max(rng.randint(1, 3), invoice // 2_500_00 + 1)
        for part in _split_unevenly(rng, _deduct_fee(rng, invoice), part_count):
            sent_ms = _add_random_delay(rng, time_ms, 15 * MINUTE_MS, 12 * HOUR_MS)
            amount = min(part, population.limit(impostor))
            yield PaymentAttempt(sent_ms, impostor, rng.choice(exits), amount)


def generate_front_business(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate laundering through a front business: runners make fake purchases at a real shop,
    which pays the money out as wages and supplier invoices.
    """
    shop = rng.choice(population.shops)
    owner, *residents = _sample_residents(rng, population, rng.randint(4, 7))
    runners = [_pick_mule_account(rng, population, resident) for resident in residents]
    duration_ms = rng.randint(DAY_MS, 3 * DAY_MS)
    takings = 0
    last_ms = begin_ms
    for _ in range(rng.randint(7, 20)):
        time_ms = _shift_to_daytime(rng, begin_ms + rng.randrange(duration_ms))
        runner = rng.choice(runners)
        amount = _random_amount(rng, 140_00, 15_00, 1_500_00)
        yield PaymentAttempt(time_ms, runner, shop, amount)
        takings += amount
        last_ms = max(last_ms, time_ms)
    payees = (owner, _random_new_account(rng, population), rng.choice(population.employers))
    for part in _split_unevenly(rng, _deduct_fee(rng, takings), rng.randint(1, 3)):
        payout_ms = _add_random_delay(rng, last_ms, HOUR_MS, DAY_MS)
        yield PaymentAttempt(payout_ms, shop, rng.choice(payees), part)


def _generate_cash_out(
    rng: Random, time_ms: int, mule: bytes, exits: list[bytes], amount: int
) -> Payments:
    """Yield one or two payments in which a mule forwards the amount received, less a fee."""
    for part in _split_unevenly(rng, _deduct_fee(rng, amount), rng.randint(1, 2)):
        sent_ms = _add_random_delay(rng, time_ms, 3 * MINUTE_MS, 8 * HOUR_MS)
        yield PaymentAttempt(sent_ms, mule, rng.choice(exits), part)


def _sample_residents(rng: Random, population: Population, count: int) -> list[bytes]:
    """Return `count` distinct residents' accounts, preferring those present on the first day."""
    people = rng.sample(population.people, len(population.people))
    people.sort(key=lambda person: person.opened_day)
    return [person.account for person in people[:count]]


def _random_new_account(rng: Random, population: Population) -> bytes:
    return population.account(f"unseen {rng.getrandbits(64)}")


def _pick_mule_account(rng: Random, population: Population, resident: bytes) -> bytes:
    """Return a mule account: usually the resident's own, otherwise a newly opened one."""
    return resident if rng.random() < 0.65 else _random_new_account(rng, population)


def _random_amount(rng: Random, median: int, minimum: int, maximum: int) -> int:
    """Return a random amount near `median`, redrawn until it is between `minimum` and `maximum`."""
    while True:
        amount = _round_randomly(rng, int(median * rng.lognormvariate(0, 0.8)))
        if minimum <= amount <= maximum:
            return amount


def _round_randomly(rng: Random, amount: int) -> int:
    """Return the amount as a customer might enter it: exact, or rounded down to 1, 10 or 50."""
    step = rng.choice((1, 1, 1, 1_00, 10_00, 50_00))
    return amount // step * step if amount >= 10 * step else amount


def _deduct_fee(rng: Random, amount: int) -> int:
    return _round_randomly(rng, amount * rng.randint(880, 995) // 1000)


def _split_unevenly(rng: Random, amount: int, count: int) -> list[int]:
    weights = [rng.randint(40, 100) for _ in range(count)]
    parts = [_round_randomly(rng, amount * weight // sum(weights)) for weight in weights[1:]]
    return [*parts, amount - sum(parts)]


def _add_random_delay(rng: Random, time_ms: int, min_ms: int, max_ms: int) -> int:
    """Return a time after a random delay, with short delays more likely than long ones."""
    return _shift_to_daytime(rng, time_ms + int(min_ms * (max_ms / min_ms) ** rng.random()))


def _shift_to_daytime(rng: Random, time_ms: int) -> int:
    """Return `time_ms`, usually postponed to daytime if it falls at night."""
    time_of_day_ms = time_ms % DAY_MS
    if time_of_day_ms >= 7 * HOUR_MS or rng.random() < 0.1:
        return time_ms
    return time_ms - time_of_day_ms + rng.randint(7 * HOUR_MS, 14 * HOUR_MS)


BLIND_PATTERNS: Final[dict[str, Pattern]] = {
    "layered mules": generate_layered_mules,
    "safe account scam": generate_safe_account_scam,
    "purchase scam": generate_purchase_scam,
    "invoice redirection": generate_invoice_redirection,
    "front shop": generate_front_business,
}
