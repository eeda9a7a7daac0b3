"""Builds training examples from real payments in the books database. The labels come from officers'
decisions on fraud alerts (dispositions).

A payment that raised no alert is labelled legitimate. An alert without a disposition has no label,
so it is excluded along with the payer's other payments of that day. No bank contributes more
dispositions than all others combined, so a single bank cannot poison the next model.
"""

from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace
from sqlalchemy import select

from tallystick.network.proofs.receipts import Cause, Status
from tallystick.services.books.queries.reserved_funds import is_review_case
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.store.fraud_dispositions import has_fraud_tables, verdicts
from tallystick.services.books.store.fraud_tables import NOTICES, SUPERVISOR
from tallystick.services.fraud.account_profile import DAY_MS
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.payment_source import all_payments
from tallystick.services.fraud.training_examples import Example

JUDGED: Final = "fraud, as a person has said"
EXAMPLES_MAX: Final = 1_000_000
"""Maximum number of unreviewed payments used; the newest are kept. Reviewed payments are used
regardless of age.
"""
BANK_QUOTA_MIN: Final = 200
"""Number of a bank's dispositions that are used even if no other bank has recorded any."""
_BATCH_SIZE: Final = 5_000


@dataclass(frozen=True, slots=True)
class AlertLabels:
    """The labels of payments that raised alerts, by ledger position."""

    is_fraud: dict[int, bool]
    unknown: frozenset[int]


def read_alert_labels(look: ReadSnapshot) -> AlertLabels:
    """Return the labels that officers have assigned to payments.

    The supervisor's disposition overrides the bank's. If there is no disposition, a flagged payment
    that was denied is labelled fraud, and one that was released is labelled legitimate.
    """
    if not has_fraud_tables(look.connection):
        return AlertLabels({}, frozenset())
    notices, waits, ends = NOTICES.c, look.tables.waits.c, look.tables.payments.c
    run = look.connection.execute
    high = {row.position: row.bank for row in run(select(notices.position, notices.bank).where(notices.is_high))}  # fmt: skip
    decided = select(waits.position, ends.cause).join(look.tables.payments, ends.position == waits.ended).where(is_review_case(look))  # fmt: skip
    words = {
        row.position: (high[row.position], row.cause == Cause.DENIED)
        for row in run(decided.where((ends.cause == int(Cause.DENIED)) | (ends.status == int(Status.SETTLED))))
        if row.position in high
    }  # fmt: skip
    for each in reversed(verdicts(look.connection)):
        words[each.position] = each.house, each.is_fraud
    counted = _limit_per_bank(words)
    return AlertLabels(counted, frozenset((high.keys() | words.keys()) - counted.keys()))


def _limit_per_bank(words: dict[int, tuple[int, bool]]) -> dict[int, bool]:
    """Limit how many fraud labels each bank contributes, so that no single bank can dominate the
    training data.

    A bank keeps its newest labels, up to the combined count of all other sources or
    `BANK_QUOTA_MIN`, whichever is larger. All of the supervisor's labels are kept.
    """
    given, taken, found = Counter(house for house, _ in words.values()), Counter[int](), {}
    for position in sorted(words, reverse=True):
        house, is_fraud = words[position]
        taken[house] += 1
        if house == SUPERVISOR or taken[house] <= max(BANK_QUOTA_MIN, len(words) - given[house]):
            found[position] = is_fraud
    return found


async def examples_in(books: Books, settings: FeatureSettings | None = None) -> list[Example]:
    """Return training examples for the payments on the ledger, in chronological order."""
    known, memory = await books.ask(read_alert_labels), PaymentHistory()
    judged: list[Example] = []
    others: deque[Example] = deque(maxlen=EXAMPLES_MAX)
    doubtful: set[tuple[bytes, int]] = set()
    async for payments in all_payments(books, _BATCH_SIZE, settings):
        for each in payments:
            if each.went.is_new:
                is_fraud = known.is_fraud.get(each.position)
                example = Example(each.time_ms, each.payer, memory.features(each), JUDGED if is_fraud else "", is_fraud is not None)  # fmt: skip
                (judged if example.is_judged else others).append(example)
                if is_fraud is not None or each.position in known.unknown:
                    doubtful.add((each.payer, each.time_ms // DAY_MS))
            memory.take(each)
    ordinary = (each for each in others if (each.payer, each.time_ms // DAY_MS) not in doubtful)
    return sorted((*judged, *ordinary), key=lambda each: each.time_ms)


def interleave_examples(practised: Sequence[Example], ledger: Sequence[Example]) -> list[Example]:
    """Spread the real training examples evenly over the time span of the synthetic ones. The last
    quarter, which training holds out, then contains a quarter of each set.
    """
    moved = (
        replace(each, time_ms=practised[at * len(practised) // len(ledger)].time_ms)
        for at, each in enumerate(ledger)
    )
    return sorted((*practised, *moved), key=lambda each: each.time_ms)
