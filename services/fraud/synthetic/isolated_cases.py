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

from tallystick.services.fraud.payment_record import LabelledPayment
from tallystick.services.fraud.synthetic.dataset import BEGIN_MS, days_in, ordered
from tallystick.services.fraud.synthetic.fraud_patterns import Pattern
from tallystick.services.fraud.synthetic.population import DAY_MS, generate_town

CASE_DAYS: Final = 5
"""Duration of the longest cases. No case starts within this many days of the end."""


class EvaluationTown:
    """A simulated customer population for evaluating fraud models. The first half of the simulated
    period builds up account history, and the second half is evaluated.

    Each half lasts `days` days.
    """

    def __init__(self, name: str, days: int, people: int) -> None:
        self._name = name
        dice = Random(name)
        self._town = generate_town(dice, name, people, 2 * days)
        self.life = days_in(dice, self._town, 2 * days, {}, 0)
        """All legitimate payments, in ledger order."""
        self.judged_from_ms = BEGIN_MS + days * DAY_MS
        self._open_ms = max(1, days - CASE_DAYS) * DAY_MS
        self._places: defaultdict[bytes, list[int]] = defaultdict(list)
        for at, each in enumerate(self.life):
            self._places[each.payment.payer].append(at)
            self._places[each.payment.payee].append(at)

    def case(self, name: str, pattern: Pattern, number: int) -> list[LabelledPayment]:
        """Generate the payments of one fraud incident in the evaluation period. The same pattern
        name and number always give the same payments.
        """
        dice = Random(f"{self._name}/{name}/{number}")
        moves = pattern(dice, self._town, self.judged_from_ms + dice.randrange(self._open_ms))
        return ordered(dice, self._town, [(move, name) for move in moves])

    def around(self, case: list[LabelledPayment]) -> list[LabelledPayment]:
        """Merge a fraud incident's payments with the legitimate payments that its accounts made or
        received until the incident ended, in ledger order.
        """
        accounts = {one for each in case for one in (each.payment.payer, each.payment.payee)}
        places = sorted({at for account in accounts for at in self._places.get(account, ())})
        end_ms = case[-1].payment.time_ms
        life = [self.life[at] for at in places if self.life[at].payment.time_ms <= end_ms]
        return merged(life, case)


def merged(life: list[LabelledPayment], case: list[LabelledPayment]) -> list[LabelledPayment]:
    """Merge two lists of payments by time and renumber their positions."""
    both = sorted((*life, *case), key=lambda each: each.payment.time_ms)
    return [
        LabelledPayment(replace(each.payment, position=at), each.pattern)
        for at, each in enumerate(both)
    ]
