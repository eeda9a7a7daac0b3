"""Five fraud and laundering patterns for blind evaluation, modelled on public typology reports.

They were written without knowledge of the model's features. They are never used in training and
must not be tuned to a model's results. Their labels are model-labelled. Every payment in a case is
labelled as fraud, both the victim's and those that move the money on.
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


def layered_mules(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate layering: victims pay mules, who keep a fee and forward the rest through further
    mules to a cash-out account.
    """
    residents = _residents(dice, town, 11)
    victims = residents[: dice.randint(2, 5)]
    mules = [_mule(dice, town, each) for each in residents[5:]]
    layers = [mules[:2], mules[2:4], mules[4:]][: dice.randint(2, 3)]
    exits = [_new(dice, town), dice.choice(town.shops)]
    for victim in victims:
        when = _awake(dice, begin_ms + dice.randrange(DAY_MS))
        holder = dice.choice(layers[0])
        amount = _amount(dice, 900_00, 120_00, town.limit(victim))
        yield PaymentAttempt(when, victim, holder, amount)
        for layer in layers[1:]:
            when = _later(dice, when, 5 * MINUTE_MS, 10 * HOUR_MS)
            payee, amount = dice.choice(layer), _less_fee(dice, amount)
            yield PaymentAttempt(when, holder, payee, amount)
            holder = payee
        yield from _carried_off(dice, when, holder, exits, amount)


def safe_account_scam(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate a safe-account scam: a caller posing as the bank persuades a victim to move savings,
    in several payments, to accounts that are then emptied.
    """
    victim, *residents = _residents(dice, town, 3)
    mules = [_mule(dice, town, each) for each in residents[: dice.randint(1, 2)]]
    exits = [_new(dice, town), dice.choice(town.shops)]
    when, usual = _awake(dice, begin_ms), _amount(dice, 1_100_00, 200_00, 4_000_00)
    for _ in range(dice.randint(2, 5)):
        mule, amount = dice.choice(mules), _amount(dice, usual, 60_00, town.limit(victim))
        yield PaymentAttempt(when, victim, mule, amount)
        yield from _carried_off(dice, when, mule, exits, amount)
        calls_again = dice.random() < 0.25
        when += dice.randint(4 * MINUTE_MS, 40 * MINUTE_MS)
        if calls_again:
            when = _later(dice, when, 2 * HOUR_MS, 8 * HOUR_MS)


def purchase_scam(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate a purchase scam: a seller charges many buyers for nonexistent goods, asks some for
    extra fees, and withdraws the proceeds.
    """
    resident, *buyers = _residents(dice, town, dice.randint(5, 13))
    seller, boss = _mule(dice, town, resident), _new(dice, town)
    price, open_ms = _amount(dice, 130_00, 25_00, 900_00), dice.randint(6 * HOUR_MS, 3 * DAY_MS)
    sales = []
    for buyer in buyers:
        when = _awake(dice, begin_ms + dice.randrange(open_ms))
        amount = _typed(dice, price * dice.choice((1, 1, 1, 2)) * dice.randint(75, 110) // 100)
        sales.append(PaymentAttempt(when, buyer, seller, amount))
        if dice.random() < 0.2:  # delivery, or insurance
            when = _later(dice, when, 20 * MINUTE_MS, 8 * HOUR_MS)
            sales.append(PaymentAttempt(when, buyer, seller, _amount(dice, 25_00, 5_00, 120_00)))
    sales.sort(key=lambda each: each.time_ms)
    held = 0
    for number, sale in enumerate(sales, 1):
        yield sale
        held += sale.amount_minor
        if number == len(sales) or dice.random() < 0.2:
            amount = min(_less_fee(dice, held), town.limit(seller))
            when = _later(dice, sale.time_ms, 10 * MINUTE_MS, 8 * HOUR_MS)
            yield PaymentAttempt(when, seller, boss, amount)
            held -= amount


def invoice_redirection(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate invoice redirection: businesses pay a supplier's invoices to an account given in a
    forged letter, and the money is then dispersed.
    """
    resident, *others = _residents(dice, town, 4)
    impostor = _mule(dice, town, resident)
    exits = [*(_mule(dice, town, each) for each in others), dice.choice(town.employers)]
    firms = dice.sample(town.shops, dice.randint(1, 3))
    for _ in range(dice.randint(2, 4)):
        day_ms = (begin_ms // DAY_MS + dice.randint(1, 3)) * DAY_MS
        when = day_ms + dice.randint(8 * HOUR_MS, 18 * HOUR_MS)
        invoice = _amount(dice, 1_800_00, 300_00, 12_000_00)
        yield PaymentAttempt(when, dice.choice(firms), impostor, invoice)
        count = max(dice.randint(1, 3), invoice // 2_500_00 + 1)
        for part in _parts(dice, _less_fee(dice, invoice), count):
            sent = _later(dice, when, 15 * MINUTE_MS, 12 * HOUR_MS)
            yield PaymentAttempt(
                sent, impostor, dice.choice(exits), min(part, town.limit(impostor))
            )


def front_shop(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate laundering through a front business: runners make fake purchases at a real shop,
    which pays the money out as wages and supplier invoices.
    """
    shop = dice.choice(town.shops)
    owner, *residents = _residents(dice, town, dice.randint(4, 7))
    runners = [_mule(dice, town, each) for each in residents]
    open_ms, takings, last_ms = dice.randint(DAY_MS, 3 * DAY_MS), 0, begin_ms
    for _ in range(dice.randint(7, 20)):
        when, runner = _awake(dice, begin_ms + dice.randrange(open_ms)), dice.choice(runners)
        amount = _amount(dice, 140_00, 15_00, 1_500_00)
        yield PaymentAttempt(when, runner, shop, amount)
        takings, last_ms = takings + amount, max(last_ms, when)
    payees = (owner, _new(dice, town), dice.choice(town.employers))
    for part in _parts(dice, _less_fee(dice, takings), dice.randint(1, 3)):
        yield PaymentAttempt(
            _later(dice, last_ms, HOUR_MS, DAY_MS), shop, dice.choice(payees), part
        )


def _carried_off(
    dice: Random, time_ms: int, mule: bytes, exits: list[bytes], amount: int
) -> Iterator[PaymentAttempt]:
    """Yield one or two payments in which a mule forwards the amount received, less a fee."""
    for part in _parts(dice, _less_fee(dice, amount), dice.randint(1, 2)):
        when = _later(dice, time_ms, 3 * MINUTE_MS, 8 * HOUR_MS)
        yield PaymentAttempt(when, mule, dice.choice(exits), part)


def _residents(dice: Random, town: Town, count: int) -> list[bytes]:
    """Return the accounts of `count` distinct residents, preferring those who were present on the
    first day.
    """
    people = dice.sample(town.people, len(town.people))
    people.sort(key=lambda each: each.moves_in)
    return [each.account for each in people[:count]]


def _new(dice: Random, town: Town) -> bytes:
    return town.account(f"unseen {dice.getrandbits(64)}")


def _mule(dice: Random, town: Town, resident: bytes) -> bytes:
    """Return a mule account: usually the resident's own, otherwise a newly opened one."""
    return resident if dice.random() < 0.65 else _new(dice, town)


def _amount(dice: Random, usual: int, least: int, most: int) -> int:
    """Return a random amount near `usual`, redrawn until it is between `least` and `most`."""
    while True:
        amount = _typed(dice, int(usual * dice.lognormvariate(0, 0.8)))
        if least <= amount <= most:
            return amount


def _typed(dice: Random, amount: int) -> int:
    """Return the amount as a customer might enter it: exact, or rounded down to a multiple of 1, 10
    or 50.
    """
    step = dice.choice((1, 1, 1, 1_00, 10_00, 50_00))
    return amount // step * step if amount >= 10 * step else amount


def _less_fee(dice: Random, amount: int) -> int:
    return _typed(dice, amount * dice.randint(880, 995) // 1000)


def _parts(dice: Random, amount: int, count: int) -> list[int]:
    """Split the amount into `count` uneven parts."""
    weights = [dice.randint(40, 100) for _ in range(count)]
    parts = [_typed(dice, amount * weight // sum(weights)) for weight in weights[1:]]
    return [*parts, amount - sum(parts)]


def _later(dice: Random, time_ms: int, least_ms: int, most_ms: int) -> int:
    """Return a time after a random delay, with short delays more likely than long ones."""
    return _awake(dice, time_ms + int(least_ms * (most_ms / least_ms) ** dice.random()))


def _awake(dice: Random, time_ms: int) -> int:
    """Return `time_ms`, usually postponed to daytime if it falls at night."""
    of_day_ms = time_ms % DAY_MS
    if of_day_ms >= 7 * HOUR_MS or dice.random() < 0.1:
        return time_ms
    return time_ms - of_day_ms + dice.randint(7 * HOUR_MS, 14 * HOUR_MS)


UNSEEN: Final[dict[str, Callable[[Random, Town, int], Iterator[PaymentAttempt]]]] = {
    "layered mules": layered_mules,
    "safe account scam": safe_account_scam,
    "purchase scam": purchase_scam,
    "invoice redirection": invoice_redirection,
    "front shop": front_shop,
}
