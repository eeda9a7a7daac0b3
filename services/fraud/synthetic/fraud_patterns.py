"""Fraud and money laundering patterns for synthetic data. Each pattern is a function that yields
the payments of one simulated incident (a case).

The labels are model-labelled: they reflect the generator's intent, and no person has reviewed them.
Patterns in `HELD_BACK` are never used in training, so they show whether a model generalizes.
Training settings may be tuned on them, but never on the patterns in
`services.fraud.synthetic.held_out_patterns`.

To add a pattern, list it in `TRAINING_PATTERNS` or `HELD_BACK`.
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
    Town,
)

Pattern = Callable[[Random, Town, int], Iterator[PaymentAttempt]]
"""A function of `(dice, town, begin_ms)` that yields the payments of one fraud case, in order."""


def mule_ring(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate a mule ring: victims pay a few mules, who forward almost everything within the
    hour.
    """
    case = dice.getrandbits(48)
    boss, size = _thief(dice, town, f"boss {case}"), _size(dice)
    for number in range(dice.randint(2, 4)):
        mule = _thief(dice, town, f"{case}/{number}")
        when, got = begin_ms + dice.randrange(2 * HOUR_MS), 0
        for _ in range(dice.randint(3, 9)):
            amount = dice.randint(300_00, 2_500_00) // size
            yield PaymentAttempt(when, _random_resident(dice, town, mule), mule, amount)
            when, got = when + dice.randrange(20 * MINUTE_MS), got + amount
        kept = got * dice.randint(3, 10) // 100
        for part in _parts(got - kept):
            when += dice.randint(2 * MINUTE_MS, 30 * MINUTE_MS)
            yield PaymentAttempt(when, mule, boss, part)


def account_takeover(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate an account takeover: an attacker with the customer's keys drains the account to new
    payees within minutes.
    """
    victim, case, when = _random_resident(dice, town), dice.getrandbits(48), begin_ms
    size = _size(dice)
    for number in range(dice.randint(4, 14)):
        amount = dice.randint(400_00, PERSON_LIMIT_MINOR) // size
        yield PaymentAttempt(when, victim, _thief(dice, town, f"{case}/{number}"), amount)
        when += dice.randint(5_000, 4 * MINUTE_MS)


def below_the_limit(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate structuring: a large sum is sent to one payee in parts that each stay within the
    limit.
    """
    person, when = dice.choice(town.people), begin_ms
    payer, receiver = person.account, _thief(dice, town, f"receiver {dice.getrandbits(48)}")
    if (
        dice.random() < 0.5
    ):  # a long-standing payee, or one made familiar by a small earlier payment
        receiver = dice.choice((receiver, person.shops[0], person.landlord))
        yield PaymentAttempt(
            when - dice.randint(HOUR_MS, 20 * DAY_MS), payer, receiver, dice.randint(1_00, 40_00)
        )
    share = PERSON_LIMIT_MINOR - dice.choice((0, 0, 1_00, 50_00, 100_00, 250_00))
    for _ in range(dice.randint(4, 10)):
        yield PaymentAttempt(when, payer, receiver, share)
        when += dice.choice((3_000, 5 * MINUTE_MS, HOUR_MS))


def phone_scam(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate a phone scam: several victims send large payments to one account, which is emptied
    in between.
    """
    case = dice.getrandbits(48)
    thief, when, got = _thief(dice, town, f"caller {case}"), begin_ms, 0
    size = _size(dice)
    for number in range(dice.randint(3, 8)):
        amount = dice.randint(1_500_00, PERSON_LIMIT_MINOR) // size
        yield PaymentAttempt(when, _random_resident(dice, town, thief), thief, amount)
        when, got = when + dice.randint(10 * MINUTE_MS, 5 * HOUR_MS), got + amount
        if number % 2:
            for part in _parts(got):
                yield PaymentAttempt(when, thief, _thief(dice, town, f"abroad {case}"), part)
                when += MINUTE_MS
            got = 0


def sleeper(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate a dormant-account case: an old, rarely used account receives large sums and
    immediately disperses them.
    """
    case = dice.getrandbits(48)
    account, when = town.account(f"sleeper {case}"), begin_ms
    yield PaymentAttempt(when - 12 * DAY_MS, account, dice.choice(town.shops), 3_00)
    sums = [dice.randint(2_000_00, PERSON_LIMIT_MINOR) for _ in range(dice.randint(2, 4))]
    for amount in sums:
        yield PaymentAttempt(when, _random_resident(dice, town), account, amount)
        when += 7 * MINUTE_MS
    for number in range(6):
        yield PaymentAttempt(when, account, _thief(dice, town, f"{case}/{number}"), sum(sums) // 6)
        when += 2 * MINUTE_MS


def round_trip(dice: Random, town: Town, begin_ms: int) -> Iterator[PaymentAttempt]:
    """Generate round-tripping: funds pass through a chain of accounts back to the first, shrinking
    slightly at each step.
    """
    case, when = dice.getrandbits(48), begin_ms
    chain = [town.account(f"link {case}/{number}") for number in range(dice.randint(4, 7))]
    amount = dice.randint(2_000_00, PERSON_LIMIT_MINOR)
    for _ in range(2):
        for payer, payee in zip(chain, [*chain[1:], chain[0]], strict=True):
            yield PaymentAttempt(when, payer, payee, amount)
            amount, when = amount * 98 // 100, when + dice.randint(MINUTE_MS, 40 * MINUTE_MS)


TRAINING_PATTERNS: Final[dict[str, Pattern]] = {
    "mule ring": mule_ring,
    "account taken over": account_takeover,
    "parts below the limit": below_the_limit,
    "victims who believe a caller": phone_scam,
}
"""The patterns used for training."""

HELD_BACK: Final[dict[str, Pattern]] = {"sleeper": sleeper, "round trip": round_trip}
"""Patterns used only for evaluation."""


def _size(dice: Random) -> int:
    """Return a random divisor that scales down the amounts of a simulated fraud, because most fraud
    involves amounts similar to legitimate payments.
    """
    return dice.choice((1, 2, 5, 10, 20))


def _thief(dice: Random, town: Town, name: str) -> bytes:
    """Return a fraudster's account: either one rented from a resident or one opened for this
    case.
    """
    return _random_resident(dice, town) if dice.random() < 0.5 else town.account(name)


def _random_resident(dice: Random, town: Town, other: bytes = b"") -> bytes:
    found = other
    while found == other:
        found = dice.choice(town.people).account
    return found


def _parts(minor: int) -> Iterator[int]:
    """Split an amount into payments that are within the limit."""
    while minor > 0:
        part = min(minor, PERSON_LIMIT_MINOR)
        yield part
        minor -= part
