"""Combines synthetic legitimate and fraudulent payments into ledger order. The same seed gives the
same payments on every machine.

Balances are not simulated. Instead, a small random share of payments is rejected for insufficient
funds.
"""

from collections.abc import Iterable, Mapping
from random import Random
from typing import Final

from tallystick.common.time_units import DAY_MS
from tallystick.services.database.cursor import first_block_position
from tallystick.services.fraud.payment_record import (
    CustomerKind,
    LabelledPayment,
    ObservedPayment,
    PaymentResult,
)
from tallystick.services.fraud.synthetic.normal_activity import generate_legitimate_day
from tallystick.services.fraud.synthetic.population import (
    THRESHOLD_MINOR,
    Pattern,
    PaymentAttempt,
    Population,
)

BEGIN_MS: Final = 1_798_761_600_000
"""Start of the synthetic timeline, 2027-01-01, chosen not to overlap any real history."""
BLOCK_MS: Final = 500
INSUFFICIENT_FUNDS_RATE: Final = 0.004
"""The fraction of payments that are rejected for insufficient funds."""


def simulate_days(
    rng: Random,
    population: Population,
    days: int,
    patterns: Mapping[str, Pattern],
    cases_per_day: float,
) -> list[LabelledPayment]:
    """Simulate a population's payments for a number of days, and return them in ledger order. Fraud
    is included only if fraud patterns are given.
    """
    attempts: list[tuple[PaymentAttempt, str]] = []
    for day in range(days):
        midnight_ms = BEGIN_MS + day * DAY_MS
        attempts += (
            (attempt, "") for attempt in generate_legitimate_day(rng, population, day, midnight_ms)
        )
        case_count = int(cases_per_day + rng.random()) if patterns else 0
        for _ in range(case_count):
            name = rng.choice(list(patterns))
            begin_ms = midnight_ms + rng.randrange(DAY_MS)
            attempts += ((attempt, name) for attempt in patterns[name](rng, population, begin_ms))
    end_ms = BEGIN_MS + days * DAY_MS
    attempts = [(attempt, pattern) for attempt, pattern in attempts if attempt.time_ms < end_ms]
    return build_ledger_payments(rng, population, attempts)


def build_ledger_payments(
    rng: Random, population: Population, attempts: Iterable[tuple[PaymentAttempt, str]]
) -> list[LabelledPayment]:
    """Convert simulated payment attempts into labelled payments in ledger order, assigning each a
    ledger position and an outcome.
    """
    valid_attempts = (
        (attempt, pattern)
        for attempt, pattern in attempts
        if attempt.payer != attempt.payee and attempt.time_ms >= BEGIN_MS
    )
    payments: list[LabelledPayment] = []
    for attempt, pattern in sorted(valid_attempts, key=lambda pair: pair[0].time_ms):
        limit = population.limit(attempt.payer)
        is_refused = attempt.amount_minor > limit or rng.random() < INSUFFICIENT_FUNDS_RATE
        time_ms = attempt.time_ms // BLOCK_MS * BLOCK_MS
        height = (time_ms - BEGIN_MS) // BLOCK_MS + 1
        position = first_block_position(height)
        if payments:
            position = max(position, payments[-1].payment.position + 1)
        payment = ObservedPayment(
            position,
            time_ms,
            attempt.payer,
            attempt.payee,
            "USD",
            attempt.amount_minor,
            PaymentResult.REJECTED if is_refused else PaymentResult.SETTLED,
            limit,
            threshold_minor=THRESHOLD_MINOR,
            payer_kind=population.kinds.get(attempt.payer, CustomerKind.UNKNOWN),
            payee_kind=population.kinds.get(attempt.payee, CustomerKind.UNKNOWN),
        )
        payments.append(LabelledPayment(payment, pattern))
    return payments
