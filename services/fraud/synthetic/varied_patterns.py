"""The fraud patterns that version 2 models are trained on in addition to `fraud_patterns`: scams
that last for weeks, structuring below the legal threshold, and fraud against businesses.

The labels are model-labelled. Transfers that move the proceeds onward are labelled as fraud too.
"""

from random import Random
from typing import Final

from tallystick.common.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from tallystick.services.fraud.synthetic.fraud_patterns import TRAINING_PATTERNS
from tallystick.services.fraud.synthetic.population import (
    THRESHOLD_MINOR,
    Pattern,
    PaymentAttempt,
    Payments,
    Population,
)
from tallystick.services.fraud.synthetic.varied_activity import (
    random_amount_near,
    random_business,
    random_delay_ms,
    random_external_account,
    random_resident,
)


def generate_romance_scam(rng: Random, town: Population, time_ms: int) -> Payments:
    """Generate a victim's payments to one account over weeks, in amounts that tend to grow."""
    victim = random_resident(rng, town)
    scammer = _pick_mule(rng, town)
    exit_accounts = _pick_cash_out_accounts(rng, town)
    typical_amount = float(random_amount_near(rng, 250_00))
    growth = rng.uniform(1.05, 1.7)
    for _ in range(rng.randint(4, 10)):
        amount = random_amount_near(rng, min(typical_amount, 8_000_00), 0.3)
        yield PaymentAttempt(time_ms, victim, scammer, amount)
        yield from _forward_proceeds(rng, time_ms, scammer, exit_accounts, amount)
        time_ms = time_ms + random_delay_ms(rng, DAY_MS, 7 * DAY_MS)
        typical_amount = typical_amount * growth


def generate_investment_scam(rng: Random, town: Population, begin_ms: int) -> Payments:
    """Generate growing deposits by a few victims, some of whom are paid a small "profit"."""
    platform = (
        random_external_account(rng, town, "business")
        if rng.random() < 0.6
        else _pick_mule(rng, town)
    )
    exit_accounts = _pick_cash_out_accounts(rng, town)
    for _ in range(rng.randint(1, 4)):
        victim = random_resident(rng, town)
        time_ms = begin_ms + rng.randrange(10 * DAY_MS)
        amount = random_amount_near(rng, 500_00)
        for deposit_index in range(rng.randint(2, 5)):
            yield PaymentAttempt(time_ms, victim, platform, amount)
            yield from _forward_proceeds(rng, time_ms, platform, exit_accounts, amount)
            if deposit_index == 0 and rng.random() < 0.4:
                yield PaymentAttempt(time_ms + DAY_MS, platform, victim, amount // 8)
            time_ms += random_delay_ms(rng, DAY_MS, 8 * DAY_MS)
            amount = random_amount_near(rng, min(2 * amount, 15_000_00), 0.4)


def generate_structuring(rng: Random, town: Population, time_ms: int) -> Payments:
    """Generate a large sum that moves in parts below the legal threshold, over hours or days."""
    payers = [_pick_mule(rng, town) for _ in range(rng.choice((1, 1, 1, 3)))]
    payees = [_pick_cash_out_account(rng, town) for _ in range(rng.choice((1, 1, 2, 4)))]
    if rng.random() < 0.2:
        payers = [random_business(rng, town)]
    lowest_percent = rng.choice((70, 80, 90, 95))
    gap_ms = rng.choice((4 * HOUR_MS, DAY_MS, 4 * DAY_MS))
    for _ in range(rng.randint(3, 9)):
        amount = rng.randrange(THRESHOLD_MINOR * lowest_percent // 100, THRESHOLD_MINOR, 10_00)
        yield PaymentAttempt(time_ms, rng.choice(payers), rng.choice(payees), amount)
        time_ms += random_delay_ms(rng, gap_ms // 8, gap_ms)


def generate_slow_mule(rng: Random, town: Population, time_ms: int) -> Payments:
    """Generate a mule that collects from strangers over days and forwards the money in batches."""
    mule = _pick_mule(rng, town)
    exit_accounts = _pick_cash_out_accounts(rng, town)
    collected_minor = 0
    typical_amount = random_amount_near(rng, 500_00, 1.0)
    gap_ms = rng.choice((3 * HOUR_MS, DAY_MS, 2 * DAY_MS))
    for payments_left in reversed(range(rng.randint(3, 12))):
        amount = random_amount_near(rng, typical_amount, spread=0.5)
        collected_minor += amount
        yield PaymentAttempt(time_ms, random_resident(rng, town), mule, amount)
        if not payments_left or rng.random() < 0.3:
            yield from _forward_proceeds(rng, time_ms, mule, exit_accounts, collected_minor)
            collected_minor = 0
        time_ms += random_delay_ms(rng, gap_ms // 10, gap_ms)


def generate_layering(rng: Random, town: Population, time_ms: int) -> Payments:
    """Generate a large sum that passes through a chain of accounts, each of which keeps a fee."""
    holder = rng.choice(
        (random_resident(rng, town), random_business(rng, town), _pick_mule(rng, town))
    )
    amount = random_amount_near(rng, 6_000_00, 0.8)
    for _ in range(rng.randint(3, 6)):
        payee = _pick_cash_out_account(rng, town)
        yield PaymentAttempt(time_ms, holder, payee, amount)
        holder = payee
        amount = amount * rng.randint(88, 99) // 100
        time_ms += random_delay_ms(rng, 10 * MINUTE_MS, DAY_MS)


def generate_drained_account(rng: Random, town: Population, time_ms: int) -> Payments:
    """Generate a few large payments to one or two mules, by an intruder or a deceived customer."""
    victim = random_business(rng, town) if rng.random() < 0.1 else random_resident(rng, town)
    mules = [_pick_mule(rng, town) for _ in range(rng.randint(1, 2))]
    exit_accounts = _pick_cash_out_accounts(rng, town)
    typical_amount = random_amount_near(rng, 2_000_00)
    if rng.random() < 0.3:  # a small trial payment
        yield PaymentAttempt(time_ms, victim, mules[0], random_amount_near(rng, 3_00))
    for _ in range(rng.randint(1, 4)):
        time_ms += random_delay_ms(rng, 2 * MINUTE_MS, 5 * HOUR_MS)
        mule = rng.choice(mules)
        amount = random_amount_near(rng, typical_amount, 0.4)
        yield PaymentAttempt(time_ms, victim, mule, amount)
        yield from _forward_proceeds(rng, time_ms, mule, exit_accounts, amount)


def generate_false_invoice(rng: Random, town: Population, time_ms: int) -> Payments:
    """Generate a business's payments to an impostor, who disperses them."""
    victim = random_business(rng, town)
    exit_accounts = _pick_cash_out_accounts(rng, town)
    impostor = (
        random_external_account(rng, town, "business")
        if rng.random() < 0.5
        else _pick_mule(rng, town)
    )
    for _ in range(rng.randint(1, 2)):
        amount = random_amount_near(rng, 9_000_00, 0.8)
        yield PaymentAttempt(time_ms, victim, impostor, amount)
        yield from _forward_proceeds(rng, time_ms, impostor, exit_accounts, amount)
        time_ms += random_delay_ms(rng, 2 * DAY_MS, 14 * DAY_MS)


def generate_reactivated_account(rng: Random, town: Population, time_ms: int) -> Payments:
    """Generate an account that was unused for weeks and is then emptied or used as a mule."""
    account = random_external_account(rng, town, "person")
    exit_accounts = _pick_cash_out_accounts(rng, town)
    last_used_ms = time_ms - rng.randint(20, 55) * DAY_MS
    yield PaymentAttempt(
        last_used_ms, account, random_business(rng, town), random_amount_near(rng, 30_00)
    )
    is_mule = rng.random() < 0.6
    for _ in range(rng.randint(2, 4)):
        amount = random_amount_near(rng, 3_000_00)
        if is_mule:
            yield PaymentAttempt(time_ms, random_resident(rng, town), account, amount)
        payees = exit_accounts or [_pick_cash_out_account(rng, town)]
        yield from _forward_proceeds(rng, time_ms, account, payees, amount)
        time_ms += random_delay_ms(rng, HOUR_MS, 2 * DAY_MS)


def _pick_mule(rng: Random, town: Population) -> bytes:
    return (
        random_resident(rng, town)
        if rng.random() < 0.5
        else random_external_account(rng, town, "person")
    )


def _pick_cash_out_account(rng: Random, town: Population) -> bytes:
    if rng.random() < 0.6:
        return _pick_mule(rng, town)
    return rng.choice((random_business(rng, town), random_external_account(rng, town, "business")))


def _pick_cash_out_accounts(rng: Random, town: Population) -> list[bytes]:
    """Return the accounts that receive the proceeds; none if they are withdrawn as cash."""
    return [_pick_cash_out_account(rng, town) for _ in range(rng.choice((0, 1, 1, 2, 3)))]


def _forward_proceeds(
    rng: Random, time_ms: int, mule: bytes, exits: list[bytes], amount: int
) -> Payments:
    part_count = rng.randint(1, len(exits)) if exits else 0
    for payee in rng.sample(exits, part_count):
        share = amount * rng.randint(80, 99) // (100 * part_count)
        yield PaymentAttempt(
            time_ms + random_delay_ms(rng, 5 * MINUTE_MS, 2 * DAY_MS), mule, payee, share + 1
        )


VARIED_PATTERNS: Final[dict[str, Pattern]] = TRAINING_PATTERNS | {
    "romance scam": generate_romance_scam,
    "investment scam": generate_investment_scam,
    "structuring": generate_structuring,
    "slow mule": generate_slow_mule,
    "layering": generate_layering,
    "drained account": generate_drained_account,
    "false invoice": generate_false_invoice,
    "reactivated account": generate_reactivated_account,
}
