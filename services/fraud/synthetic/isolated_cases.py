"""Simulates a fraud-free customer population for evaluation. Each fraud incident is injected
separately, so that it cannot affect the account history of another.

A payment's features depend only on the payments of its two accounts. An incident (a case) therefore
needs only the legitimate payments of the accounts involved, and hundreds of cases cost about as
much as one extra population.
"""

from collections import defaultdict
from random import Random
from typing import Final

from msgspec.structs import replace

from tallystick.common.time_units import DAY_MS
from tallystick.services.fraud.payment_record import LabelledPayment
from tallystick.services.fraud.synthetic.dataset import (
    BEGIN_MS,
    build_ledger_payments,
    simulate_days,
)
from tallystick.services.fraud.synthetic.population import Pattern, generate_population

CASE_DAYS: Final = 5
"""Duration of the longest cases. No case starts within this many days of the end."""


class EvaluationPopulation:
    """A simulated customer population for evaluating fraud models. The first half of the simulated
    period builds up account history, and the second half is evaluated.

    Each half lasts `days` days.
    """

    def __init__(self, name: str, days: int, people: int) -> None:
        self._name = name
        rng = Random(name)
        self._population = generate_population(rng, name, people, 2 * days)
        self.legitimate_payments = simulate_days(rng, self._population, 2 * days, {}, 0)
        """All legitimate payments, in ledger order."""
        self.evaluation_start_ms = BEGIN_MS + days * DAY_MS
        self._case_window_ms = max(1, days - CASE_DAYS) * DAY_MS
        self._indexes_by_account: defaultdict[bytes, list[int]] = defaultdict(list)
        for index, labelled in enumerate(self.legitimate_payments):
            self._indexes_by_account[labelled.payment.payer].append(index)
            self._indexes_by_account[labelled.payment.payee].append(index)

    def generate_case(self, name: str, pattern: Pattern, number: int) -> list[LabelledPayment]:
        """Generate the payments of one fraud incident in the evaluation period. The same pattern
        name and number always give the same payments.
        """
        rng = Random(f"{self._name}/{name}/{number}")
        attempts = pattern(
            rng, self._population, self.evaluation_start_ms + rng.randrange(self._case_window_ms)
        )
        return build_ledger_payments(
            rng, self._population, [(attempt, name) for attempt in attempts]
        )

    def merge_with_history(self, case: list[LabelledPayment]) -> list[LabelledPayment]:
        """Merge a fraud incident's payments with the legitimate payments that its accounts made or
        received until the incident ended, in ledger order.
        """
        accounts = {
            account for record in case for account in (record.payment.payer, record.payment.payee)
        }
        indexes = sorted(
            {index for account in accounts for index in self._indexes_by_account.get(account, ())}
        )
        end_ms = case[-1].payment.time_ms
        history = [
            self.legitimate_payments[index]
            for index in indexes
            if self.legitimate_payments[index].payment.time_ms <= end_ms
        ]
        return merge_payments(history, case)


def merge_payments(
    legitimate: list[LabelledPayment], case: list[LabelledPayment]
) -> list[LabelledPayment]:
    """Merge two lists of payments by time and renumber their positions."""
    combined = sorted((*legitimate, *case), key=lambda labelled: labelled.payment.time_ms)
    return [
        LabelledPayment(replace(labelled.payment, position=index), labelled.pattern)
        for index, labelled in enumerate(combined)
    ]
