"""Small synthetic towns, whose payments the stored version 1 digests also cover."""

from collections.abc import Mapping
from random import Random

from tallystick.services.fraud.payment_record import LabelledPayment
from tallystick.services.fraud.synthetic.dataset import simulate_days
from tallystick.services.fraud.synthetic.fraud_patterns import TRAINING_PATTERNS
from tallystick.services.fraud.synthetic.population import Pattern, generate_population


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
    rng = Random(seed)
    population = generate_population(rng, f"practice {seed}", people, days)
    return simulate_days(rng, population, days, patterns, cases_a_day)
