"""Fraud and money laundering patterns for synthetic data. Each pattern is a function that yields
the payments of one simulated incident (a case).

The labels are model-labelled: they reflect the generator's intent, and no person has reviewed them.
Patterns in `HELD_OUT_PATTERNS` are never used in training, so they show whether a model
generalizes. Training settings may be tuned on them, but never on the patterns in
`services.fraud.synthetic.held_out_patterns`.

To add a pattern, list it in `TRAINING_PATTERNS` or `HELD_OUT_PATTERNS`.
"""

from collections.abc import Iterator
from random import Random
from typing import Final

from tallystick.common.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from tallystick.services.fraud.synthetic.population import (
    PERSON_LIMIT_MINOR,
    Pattern,
    PaymentAttempt,
    Payments,
    Population,
)


def generate_mule_ring(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate a mule ring: victims pay a few mules, who forward almost all within the hour."""
    case_id = rng.getrandbits(48)
    boss = _pick_fraudster_account(rng, population, f"boss {case_id}")
    divisor = _random_amount_divisor(rng)
    for number in range(rng.randint(2, 4)):
        mule = _pick_fraudster_account(rng, population, f"{case_id}/{number}")
        time_ms = begin_ms + rng.randrange(2 * HOUR_MS)
        received_minor = 0
        for _ in range(rng.randint(3, 9)):
            amount = rng.randint(300_00, 2_500_00) // divisor
            yield PaymentAttempt(time_ms, _random_resident(rng, population, mule), mule, amount)
            time_ms += rng.randrange(20 * MINUTE_MS)
            received_minor += amount
        fee = received_minor * rng.randint(3, 10) // 100
        for part in _split_within_limit(received_minor - fee):
            time_ms += rng.randint(2 * MINUTE_MS, 30 * MINUTE_MS)
            yield PaymentAttempt(time_ms, mule, boss, part)


def generate_account_takeover(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate an account takeover: an attacker with the customer's keys drains the account to new
    payees within minutes.
    """
    victim = _random_resident(rng, population)
    case_id = rng.getrandbits(48)
    time_ms = begin_ms
    divisor = _random_amount_divisor(rng)
    for number in range(rng.randint(4, 14)):
        amount = rng.randint(400_00, PERSON_LIMIT_MINOR) // divisor
        payee = _pick_fraudster_account(rng, population, f"{case_id}/{number}")
        yield PaymentAttempt(time_ms, victim, payee, amount)
        time_ms += rng.randint(5_000, 4 * MINUTE_MS)


def generate_structuring(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate structuring: a large sum goes to one payee in parts that stay within the limit."""
    person = rng.choice(population.people)
    time_ms = begin_ms
    payer = person.account
    receiver = _pick_fraudster_account(rng, population, f"receiver {rng.getrandbits(48)}")
    if rng.random() < 0.5:  # a long-standing payee, or one made familiar by a small earlier payment
        receiver = rng.choice((receiver, person.shops[0], person.landlord))
        earlier_ms = time_ms - rng.randint(HOUR_MS, 20 * DAY_MS)
        yield PaymentAttempt(earlier_ms, payer, receiver, rng.randint(1_00, 40_00))
    part_minor = PERSON_LIMIT_MINOR - rng.choice((0, 0, 1_00, 50_00, 100_00, 250_00))
    for _ in range(rng.randint(4, 10)):
        yield PaymentAttempt(time_ms, payer, receiver, part_minor)
        time_ms += rng.choice((3_000, 5 * MINUTE_MS, HOUR_MS))


def generate_phone_scam(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate a phone scam: victims pay large sums to one account, which is emptied in between."""
    case_id = rng.getrandbits(48)
    scammer = _pick_fraudster_account(rng, population, f"caller {case_id}")
    time_ms = begin_ms
    received_minor = 0
    divisor = _random_amount_divisor(rng)
    for number in range(rng.randint(3, 8)):
        amount = rng.randint(1_500_00, PERSON_LIMIT_MINOR) // divisor
        yield PaymentAttempt(time_ms, _random_resident(rng, population, scammer), scammer, amount)
        time_ms += rng.randint(10 * MINUTE_MS, 5 * HOUR_MS)
        received_minor += amount
        if number % 2:  # empty the account after every second victim
            for part in _split_within_limit(received_minor):
                payee = _pick_fraudster_account(rng, population, f"abroad {case_id}")
                yield PaymentAttempt(time_ms, scammer, payee, part)
                time_ms += MINUTE_MS
            received_minor = 0


def generate_dormant_account_case(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate a dormant-account case: an old, rarely used account receives large sums and
    immediately disperses them.
    """
    case_id = rng.getrandbits(48)
    account = population.account(f"sleeper {case_id}")
    time_ms = begin_ms
    yield PaymentAttempt(time_ms - 12 * DAY_MS, account, rng.choice(population.shops), 3_00)
    amounts = [rng.randint(2_000_00, PERSON_LIMIT_MINOR) for _ in range(rng.randint(2, 4))]
    for amount in amounts:
        yield PaymentAttempt(time_ms, _random_resident(rng, population), account, amount)
        time_ms += 7 * MINUTE_MS
    payee_count = 6
    for number in range(payee_count):
        payee = _pick_fraudster_account(rng, population, f"{case_id}/{number}")
        yield PaymentAttempt(time_ms, account, payee, sum(amounts) // payee_count)
        time_ms += 2 * MINUTE_MS


def generate_round_trip(rng: Random, population: Population, begin_ms: int) -> Payments:
    """Generate round-tripping: funds pass through a chain of accounts back to the first, shrinking
    slightly at each step.
    """
    case_id = rng.getrandbits(48)
    time_ms = begin_ms
    chain = [population.account(f"link {case_id}/{number}") for number in range(rng.randint(4, 7))]
    amount = rng.randint(2_000_00, PERSON_LIMIT_MINOR)
    for _ in range(2):
        for payer, payee in zip(chain, [*chain[1:], chain[0]], strict=True):
            yield PaymentAttempt(time_ms, payer, payee, amount)
            amount = amount * 98 // 100
            time_ms += rng.randint(MINUTE_MS, 40 * MINUTE_MS)


TRAINING_PATTERNS: Final[dict[str, Pattern]] = {
    "mule ring": generate_mule_ring,
    "account taken over": generate_account_takeover,
    "parts below the limit": generate_structuring,
    "victims who believe a caller": generate_phone_scam,
}

HELD_OUT_PATTERNS: Final[dict[str, Pattern]] = {
    "sleeper": generate_dormant_account_case,
    "round trip": generate_round_trip,
}
"""Patterns used only for evaluation."""


def _random_amount_divisor(rng: Random) -> int:
    """Return a divisor for a case's amounts, because most fraud involves ordinary amounts."""
    return rng.choice((1, 2, 5, 10, 20))


def _pick_fraudster_account(rng: Random, population: Population, name: str) -> bytes:
    """Return an account that is either rented from a resident or opened for this case."""
    return _random_resident(rng, population) if rng.random() < 0.5 else population.account(name)


def _random_resident(rng: Random, population: Population, exclude: bytes = b"") -> bytes:
    account = exclude
    while account == exclude:
        account = rng.choice(population.people).account
    return account


def _split_within_limit(amount_minor: int) -> Iterator[int]:
    while amount_minor > 0:
        part = min(amount_minor, PERSON_LIMIT_MINOR)
        yield part
        amount_minor -= part
