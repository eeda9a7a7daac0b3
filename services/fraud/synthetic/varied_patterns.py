"""The fraud patterns that version 2 models are trained on in addition to `fraud_patterns`: scams
that last for weeks, structuring below the legal threshold, and fraud against businesses.

The labels are model-labelled. Transfers that move the proceeds onward are labelled as fraud too.
"""

from random import Random
from typing import Final

from tallystick.services.fraud.synthetic.fraud_patterns import TRAINING_PATTERNS, Pattern
from tallystick.services.fraud.synthetic.population import (
    DAY_MS,
    HOUR_MS,
    MINUTE_MS,
    THRESHOLD_MINOR,
    PaymentAttempt,
    Town,
)
from tallystick.services.fraud.synthetic.varied_activity import (
    Payments,
    amount_near,
    delay,
    firm,
    outsider,
    resident,
)


def romance_scam(dice: Random, town: Town, when: int) -> Payments:
    """Generate a victim's payments to one account over weeks, in amounts that tend to grow."""
    victim, scammer, onward = resident(dice, town), _mule(dice, town), _exits(dice, town)
    usual, growth = float(amount_near(dice, 250_00)), dice.uniform(1.05, 1.7)
    for _ in range(dice.randint(4, 10)):
        amount = amount_near(dice, min(usual, 8_000_00), 0.3)
        yield PaymentAttempt(when, victim, scammer, amount)
        yield from _forward(dice, when, scammer, onward, amount)
        when, usual = when + delay(dice, DAY_MS, 7 * DAY_MS), usual * growth


def investment_scam(dice: Random, town: Town, begin_ms: int) -> Payments:
    """Generate growing deposits by a few victims, some of whom are paid a small "profit"."""
    platform = outsider(dice, town, "business") if dice.random() < 0.6 else _mule(dice, town)
    onward = _exits(dice, town)
    for _ in range(dice.randint(1, 4)):
        victim, when = resident(dice, town), begin_ms + dice.randrange(10 * DAY_MS)
        amount = amount_near(dice, 500_00)
        for number in range(dice.randint(2, 5)):
            yield PaymentAttempt(when, victim, platform, amount)
            yield from _forward(dice, when, platform, onward, amount)
            if number == 0 and dice.random() < 0.4:
                yield PaymentAttempt(when + DAY_MS, platform, victim, amount // 8)
            when += delay(dice, DAY_MS, 8 * DAY_MS)
            amount = amount_near(dice, min(2 * amount, 15_000_00), 0.4)


def structuring(dice: Random, town: Town, when: int) -> Payments:
    """Generate a large sum that moves in parts below the legal threshold, over hours or days."""
    payers = [_mule(dice, town) for _ in range(dice.choice((1, 1, 1, 3)))]
    payees = [_exit(dice, town) for _ in range(dice.choice((1, 1, 2, 4)))]
    if dice.random() < 0.2:
        payers = [firm(dice, town)]
    lowest, gap_ms = dice.choice((70, 80, 90, 95)), dice.choice((4 * HOUR_MS, DAY_MS, 4 * DAY_MS))
    for _ in range(dice.randint(3, 9)):
        amount = dice.randrange(THRESHOLD_MINOR * lowest // 100, THRESHOLD_MINOR, 10_00)
        yield PaymentAttempt(when, dice.choice(payers), dice.choice(payees), amount)
        when += delay(dice, gap_ms // 8, gap_ms)


def slow_mule(dice: Random, town: Town, when: int) -> Payments:
    """Generate a mule that collects from strangers over days and forwards the money in batches."""
    mule, onward, held = _mule(dice, town), _exits(dice, town), 0
    usual, gap_ms = amount_near(dice, 500_00, 1.0), dice.choice((3 * HOUR_MS, DAY_MS, 2 * DAY_MS))
    for left in reversed(range(dice.randint(3, 12))):
        held += (amount := amount_near(dice, usual, 0.5))
        yield PaymentAttempt(when, resident(dice, town), mule, amount)
        if not left or dice.random() < 0.3:
            yield from _forward(dice, when, mule, onward, held)
            held = 0
        when += delay(dice, gap_ms // 10, gap_ms)


def layering(dice: Random, town: Town, when: int) -> Payments:
    """Generate a large sum that passes through a chain of accounts, each of which keeps a fee."""
    holder = dice.choice((resident(dice, town), firm(dice, town), _mule(dice, town)))
    amount = amount_near(dice, 6_000_00, 0.8)
    for _ in range(dice.randint(3, 6)):
        payee = _exit(dice, town)
        yield PaymentAttempt(when, holder, payee, amount)
        holder, amount = payee, amount * dice.randint(88, 99) // 100
        when += delay(dice, 10 * MINUTE_MS, DAY_MS)


def drained_account(dice: Random, town: Town, when: int) -> Payments:
    """Generate a few large payments to one or two mules, by an intruder or a deceived customer."""
    victim = firm(dice, town) if dice.random() < 0.1 else resident(dice, town)
    mules, onward = [_mule(dice, town) for _ in range(dice.randint(1, 2))], _exits(dice, town)
    usual = amount_near(dice, 2_000_00)
    if dice.random() < 0.3:
        yield PaymentAttempt(when, victim, mules[0], amount_near(dice, 3_00))
    for _ in range(dice.randint(1, 4)):
        when += delay(dice, 2 * MINUTE_MS, 5 * HOUR_MS)
        mule, amount = dice.choice(mules), amount_near(dice, usual, 0.4)
        yield PaymentAttempt(when, victim, mule, amount)
        yield from _forward(dice, when, mule, onward, amount)


def false_invoice(dice: Random, town: Town, when: int) -> Payments:
    """Generate a business's payments to an impostor, who disperses them."""
    victim, onward = firm(dice, town), _exits(dice, town)
    impostor = outsider(dice, town, "business") if dice.random() < 0.5 else _mule(dice, town)
    for _ in range(dice.randint(1, 2)):
        amount = amount_near(dice, 9_000_00, 0.8)
        yield PaymentAttempt(when, victim, impostor, amount)
        yield from _forward(dice, when, impostor, onward, amount)
        when += delay(dice, 2 * DAY_MS, 14 * DAY_MS)


def reactivated_account(dice: Random, town: Town, when: int) -> Payments:
    """Generate an account that was unused for weeks and is then emptied or used as a mule."""
    account, onward = outsider(dice, town, "person"), _exits(dice, town)
    before = when - dice.randint(20, 55) * DAY_MS
    yield PaymentAttempt(before, account, firm(dice, town), amount_near(dice, 30_00))
    is_mule = dice.random() < 0.6
    for _ in range(dice.randint(2, 4)):
        amount = amount_near(dice, 3_000_00)
        if is_mule:
            yield PaymentAttempt(when, resident(dice, town), account, amount)
        yield from _forward(dice, when, account, onward or [_exit(dice, town)], amount)
        when += delay(dice, HOUR_MS, 2 * DAY_MS)


def _mule(dice: Random, town: Town) -> bytes:
    return resident(dice, town) if dice.random() < 0.5 else outsider(dice, town, "person")


def _exit(dice: Random, town: Town) -> bytes:
    if dice.random() < 0.6:
        return _mule(dice, town)
    return dice.choice((firm(dice, town), outsider(dice, town, "business")))


def _exits(dice: Random, town: Town) -> list[bytes]:
    """Return the accounts that receive the proceeds; none if they are withdrawn as cash."""
    return [_exit(dice, town) for _ in range(dice.choice((0, 1, 1, 2, 3)))]


def _forward(dice: Random, when: int, mule: bytes, exits: list[bytes], amount: int) -> Payments:
    parts = dice.randint(1, len(exits)) if exits else 0
    for payee in dice.sample(exits, parts):
        share = amount * dice.randint(80, 99) // (100 * parts)
        yield PaymentAttempt(when + delay(dice, 5 * MINUTE_MS, 2 * DAY_MS), mule, payee, share + 1)


VARIED_PATTERNS: Final[dict[str, Pattern]] = TRAINING_PATTERNS | {
    "romance scam": romance_scam,
    "investment scam": investment_scam,
    "structuring": structuring,
    "slow mule": slow_mule,
    "layering": layering,
    "drained account": drained_account,
    "false invoice": false_invoice,
    "reactivated account": reactivated_account,
}
