"""Generates the towns that version 2 models are trained on.

A varied town extends a basic one (`dataset`) with business accounts, recurring payments, different
limits and slow fraud. Some of its payments lack the legal threshold or the kind of a customer, so
that a model also works for a bank that has not configured them.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from msgspec import structs

from tallystick.common.time_units import DAY_MS
from tallystick.services.fraud.payment_record import NO_THRESHOLD, CustomerKind, LabelledPayment
from tallystick.services.fraud.synthetic.dataset import BEGIN_MS, build_ledger_payments
from tallystick.services.fraud.synthetic.normal_activity import generate_legitimate_day
from tallystick.services.fraud.synthetic.population import (
    FIRM_LIMIT_MINOR,
    PERSON_LIMIT_MINOR,
    Pattern,
    PaymentAttempt,
    Population,
    derive_account_id,
    generate_population,
)
from tallystick.services.fraud.synthetic.varied_activity import (
    generate_occasional_payments,
    generate_recurring_payments,
)
from tallystick.services.fraud.synthetic.varied_patterns import VARIED_PATTERNS

CASES_A_DAY: Final = 2.5
_PERSON_LIMITS: Final = (PERSON_LIMIT_MINOR, 25_000_00, 50_000_00, 50_000_00)


@dataclass(frozen=True, slots=True)
class _VariedTown(Population):
    def account(self, name: str) -> bytes:
        """Derive an outsider's account id, and record its kind and limit."""
        account = derive_account_id(self.name, name)
        is_business = name.startswith("business") or (
            name.startswith(("stranger", "abroad")) and account[0] < 230
        )
        self.kinds[account] = CustomerKind.BUSINESS if is_business else CustomerKind.PERSON
        self.limits[account] = FIRM_LIMIT_MINOR if is_business else _PERSON_LIMITS[-1]
        return account


def generate_varied_payments(
    seed: int,
    days: int = 60,
    people: int = 600,
    patterns: Mapping[str, Pattern] = VARIED_PATTERNS,
    cases_a_day: float = CASES_A_DAY,
) -> list[LabelledPayment]:
    """Simulate a varied town, and return its labelled payments in ledger order."""
    rng = Random(f"varied {seed}")
    base_town = generate_population(rng, f"varied {seed}", people, days)
    limits = {person.account: rng.choice(_PERSON_LIMITS) for person in base_town.people}
    limits.update(base_town.limits)
    town = _VariedTown(
        base_town.name,
        base_town.people,
        base_town.shops,
        base_town.employers,
        limits,
        base_town.kinds,
    )
    attempts: list[tuple[PaymentAttempt, str]] = []
    for day in range(days):
        attempts += (
            (attempt, "")
            for attempt in generate_legitimate_day(rng, town, day, BEGIN_MS + day * DAY_MS)
        )
    for source in (generate_recurring_payments, generate_occasional_payments):
        attempts += ((attempt, "") for attempt in source(rng, town, BEGIN_MS, days))
    pattern_names = list(patterns)
    case_count = round(days * cases_a_day) if pattern_names else 0
    for number in range(case_count):
        name = pattern_names[number % len(pattern_names)]
        begin_ms = BEGIN_MS + rng.randrange(days * DAY_MS)
        # Payments before the case begins only prepare an account's history, so they are not fraud.
        attempts += (
            (attempt, name if attempt.time_ms >= begin_ms else "")
            for attempt in patterns[name](rng, town, begin_ms)
        )
    capped_attempts = (
        (_cap_to_limit(rng, town, attempt), name)
        for attempt, name in attempts
        if attempt.time_ms < BEGIN_MS + days * DAY_MS
    )
    return [
        _drop_random_fields(rng, payment)
        for payment in build_ledger_payments(rng, town, capped_attempts)
    ]


def _cap_to_limit(rng: Random, town: Population, attempt: PaymentAttempt) -> PaymentAttempt:
    """Reduce most payments above the payer's limit to the limit. The others are rejected."""
    limit = town.limit(attempt.payer)
    is_reduced = attempt.amount_minor > limit and rng.random() < 0.9
    return replace(attempt, amount_minor=limit) if is_reduced else attempt


def _drop_random_fields(rng: Random, labelled: LabelledPayment) -> LabelledPayment:
    """Randomly remove what a bank may not know: the threshold, the payee's kind, or both kinds."""
    payment = labelled.payment
    roll = rng.random()
    if roll < 0.35:
        payment = structs.replace(payment, payee_kind=CustomerKind.UNKNOWN)
    if roll < 0.2:
        payment = structs.replace(payment, payer_kind=CustomerKind.UNKNOWN)
    if 0.05 < roll < 0.25 or roll > 0.97:
        payment = structs.replace(payment, threshold_minor=NO_THRESHOLD)
    return LabelledPayment(payment, labelled.pattern)
