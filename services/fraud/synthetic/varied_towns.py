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

from tallystick.services.fraud.payment_record import NO_THRESHOLD, CustomerKind, LabelledPayment
from tallystick.services.fraud.synthetic.dataset import BEGIN_MS, ordered
from tallystick.services.fraud.synthetic.fraud_patterns import Pattern
from tallystick.services.fraud.synthetic.normal_activity import ordinary
from tallystick.services.fraud.synthetic.population import (
    DAY_MS,
    FIRM_LIMIT_MINOR,
    PERSON_LIMIT_MINOR,
    PaymentAttempt,
    Town,
    account_of,
    generate_town,
)
from tallystick.services.fraud.synthetic.varied_activity import (
    occasional_payments,
    standing_payments,
)
from tallystick.services.fraud.synthetic.varied_patterns import VARIED_PATTERNS

CASES_A_DAY: Final = 2.5
_PERSON_LIMITS: Final = (PERSON_LIMIT_MINOR, 25_000_00, 50_000_00, 50_000_00)


@dataclass(frozen=True, slots=True)
class _VariedTown(Town):
    def account(self, name: str) -> bytes:
        """Derive an outsider's account id, and record its kind and limit."""
        account = account_of(self.name, name)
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
    dice = Random(f"varied {seed}")
    basic = generate_town(dice, f"varied {seed}", people, days)
    limits = {each.account: dice.choice(_PERSON_LIMITS) for each in basic.people} | basic.limits
    town = _VariedTown(basic.name, basic.people, basic.shops, basic.employers, limits, basic.kinds)
    moves: list[tuple[PaymentAttempt, str]] = []
    for day in range(days):
        moves += ((move, "") for move in ordinary(dice, town, day, BEGIN_MS + day * DAY_MS))
    for source in (standing_payments, occasional_payments):
        moves += ((move, "") for move in source(dice, town, BEGIN_MS, days))
    names = list(patterns)
    for number in range(round(days * cases_a_day) if names else 0):
        name, begin_ms = names[number % len(names)], BEGIN_MS + dice.randrange(days * DAY_MS)
        moves += (  # what precedes a case only prepares an account's history
            (move, name if move.time_ms >= begin_ms else "")
            for move in patterns[name](dice, town, begin_ms)
        )
    within_limits = (
        (_capped(dice, town, move), name)
        for move, name in moves
        if move.time_ms < BEGIN_MS + days * DAY_MS
    )
    return [_with_gaps(dice, each) for each in ordered(dice, town, within_limits)]


def _capped(dice: Random, town: Town, move: PaymentAttempt) -> PaymentAttempt:
    """Reduce most payments above the payer's limit to the limit. The others are rejected."""
    limit = town.limit(move.payer)
    is_reduced = move.amount_minor > limit and dice.random() < 0.9
    return replace(move, amount_minor=limit) if is_reduced else move


def _with_gaps(dice: Random, labelled: LabelledPayment) -> LabelledPayment:
    """Randomly remove what a bank may not know: the threshold, the payee's kind, or both kinds."""
    payment, gap = labelled.payment, dice.random()
    if gap < 0.35:
        payment = structs.replace(payment, payee_kind=CustomerKind.UNKNOWN)
    if gap < 0.2:
        payment = structs.replace(payment, payer_kind=CustomerKind.UNKNOWN)
    if 0.05 < gap < 0.25 or gap > 0.97:
        payment = structs.replace(payment, threshold_minor=NO_THRESHOLD)
    return LabelledPayment(payment, labelled.pattern)
