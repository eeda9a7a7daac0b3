"""Combines synthetic legitimate and fraudulent payments into ledger order. The same seed gives the
same payments on every machine.

Balances are not simulated. Instead, a small random share of payments is rejected for insufficient
funds.
"""

from collections.abc import Iterable, Mapping
from random import Random
from typing import Final

from tallystick.services.books.cursor import first_position_in
from tallystick.services.fraud.payment_record import (
    CustomerKind,
    LabelledPayment,
    ObservedPayment,
    PaymentResult,
)
from tallystick.services.fraud.synthetic.fraud_patterns import TRAINING_PATTERNS, Pattern
from tallystick.services.fraud.synthetic.normal_activity import ordinary
from tallystick.services.fraud.synthetic.population import (
    DAY_MS,
    THRESHOLD_MINOR,
    PaymentAttempt,
    Town,
    generate_town,
)

BEGIN_MS: Final = 1_798_761_600_000
"""Start of the synthetic timeline, 2027-01-01, chosen not to overlap any real history."""
BLOCK_MS: Final = 500
INSUFFICIENT_FUNDS_RATE: Final = 0.004
"""The fraction of payments that are rejected for insufficient funds."""


def generate_payments(
    seed: int,
    days: int = 30,
    people: int = 600,
    patterns: Mapping[str, Pattern] = TRAINING_PATTERNS,
    cases_a_day: float = 1.5,
) -> list[LabelledPayment]:
    """Simulate a population of customers and businesses, and return their labelled payments,
    legitimate and fraudulent, in ledger order.

    `cases_a_day` is the average number of fraud incidents per day.
    """
    dice = Random(seed)
    town = generate_town(dice, f"practice {seed}", people, days)
    return days_in(dice, town, days, patterns, cases_a_day)


def days_in(
    dice: Random, town: Town, days: int, patterns: Mapping[str, Pattern], cases_a_day: float
) -> list[LabelledPayment]:
    """Simulate a population's payments for a number of days, and return them in ledger order. Fraud
    is included only if fraud patterns are given.
    """
    moves: list[tuple[PaymentAttempt, str]] = []
    for day in range(days):
        midnight_ms = BEGIN_MS + day * DAY_MS
        moves += ((move, "") for move in ordinary(dice, town, day, midnight_ms))
        for _ in range(int(cases_a_day + dice.random()) if patterns else 0):
            name, begin_ms = dice.choice(list(patterns)), midnight_ms + dice.randrange(DAY_MS)
            moves += ((move, name) for move in patterns[name](dice, town, begin_ms))
    end_ms = BEGIN_MS + days * DAY_MS
    return ordered(dice, town, (each for each in moves if each[0].time_ms < end_ms))


def ordered(
    dice: Random, town: Town, moves: Iterable[tuple[PaymentAttempt, str]]
) -> list[LabelledPayment]:
    """Convert simulated payment attempts into labelled payments in ledger order, assigning each a
    ledger position and an outcome.
    """
    made = (
        each for each in moves if each[0].payer != each[0].payee and each[0].time_ms >= BEGIN_MS
    )
    found: list[LabelledPayment] = []
    for move, pattern in sorted(made, key=lambda each: each[0].time_ms):
        limit = town.limit(move.payer)
        is_refused = move.amount_minor > limit or dice.random() < INSUFFICIENT_FUNDS_RATE
        time_ms = move.time_ms // BLOCK_MS * BLOCK_MS
        first = first_position_in((time_ms - BEGIN_MS) // BLOCK_MS + 1)
        payment = ObservedPayment(
            max(first, found[-1].payment.position + 1) if found else first,
            time_ms,
            move.payer,
            move.payee,
            "USD",
            move.amount_minor,
            PaymentResult.REFUSED if is_refused else PaymentResult.SETTLED,
            limit,
            threshold_minor=THRESHOLD_MINOR,
            payer_kind=town.kinds.get(move.payer, CustomerKind.UNKNOWN),
            payee_kind=town.kinds.get(move.payee, CustomerKind.UNKNOWN),
        )
        found.append(LabelledPayment(payment, pattern))
    return found
