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

from tallystick.common.time_units import DAY_MS
from tallystick.network.proofs.receipts import Cause, Status
from tallystick.services.database.queries.reserved_funds import review_case_condition
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.fraud_dispositions import (
    has_fraud_tables,
    list_dispositions,
)
from tallystick.services.database.tables.fraud import NOTICES, SUPERVISOR
from tallystick.services.fraud.activity_store.temporary_store import open_temporary_activities
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.payment_source import iter_payment_batches
from tallystick.services.fraud.training_examples import Example

CONFIRMED_FRAUD_PATTERN: Final = "fraud, as a person has said"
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


def read_alert_labels(snapshot: ReadSnapshot) -> AlertLabels:
    """Return the labels that officers have assigned to payments.

    The supervisor's disposition overrides the bank's. If there is no disposition, a flagged payment
    that was denied is labelled fraud, and one that was released is labelled legitimate.
    """
    if not has_fraud_tables(snapshot.connection):
        return AlertLabels({}, frozenset())
    alerts = NOTICES.c
    waits = snapshot.tables.waits.c
    payments = snapshot.tables.payments.c
    alerts_query = select(alerts.position, alerts.bank).where(alerts.is_high)
    high_alert_banks = {row.position: row.bank for row in snapshot.connection.execute(alerts_query)}
    reviews_query = (
        select(waits.position, payments.cause)
        .join(snapshot.tables.payments, payments.position == waits.ended)
        .where(review_case_condition(snapshot))
        .where((payments.cause == int(Cause.DENIED)) | (payments.status == int(Status.SETTLED)))
    )
    dispositions = {
        row.position: (high_alert_banks[row.position], row.cause == Cause.DENIED)
        for row in snapshot.connection.execute(reviews_query)
        if row.position in high_alert_banks
    }
    for disposition in reversed(list_dispositions(snapshot.connection)):
        dispositions[disposition.position] = disposition.house, disposition.is_fraud
    labels = _cap_labels_per_bank(dispositions)
    unlabelled_positions = (high_alert_banks.keys() | dispositions.keys()) - labels.keys()
    return AlertLabels(labels, frozenset(unlabelled_positions))


def _cap_labels_per_bank(dispositions: dict[int, tuple[int, bool]]) -> dict[int, bool]:
    """Limit how many fraud labels each bank contributes, so that no single bank can dominate the
    training data.

    A bank keeps its newest labels, up to the combined count of all other sources or
    `BANK_QUOTA_MIN`, whichever is larger. All of the supervisor's labels are kept.
    """
    total_by_bank = Counter(bank for bank, _ in dispositions.values())
    used_by_bank = Counter[int]()
    labels = {}
    for position in sorted(dispositions, reverse=True):
        bank, is_fraud = dispositions[position]
        used_by_bank[bank] += 1
        other_banks_total = len(dispositions) - total_by_bank[bank]
        quota = max(BANK_QUOTA_MIN, other_banks_total)
        if bank == SUPERVISOR or used_by_bank[bank] <= quota:
            labels[position] = is_fraud
    return labels


async def load_ledger_examples(
    books: Books, settings: FeatureSettings | None = None
) -> list[Example]:
    """Return training examples for the payments on the ledger, in chronological order."""
    async with open_temporary_activities() as activities:
        return await _build_examples(books, settings, PaymentHistory(activities))


async def _build_examples(
    books: Books, settings: FeatureSettings | None, history: PaymentHistory
) -> list[Example]:
    labels = await books.run_query(read_alert_labels)
    reviewed_examples: list[Example] = []
    unreviewed_examples: deque[Example] = deque(maxlen=EXAMPLES_MAX)
    suspect_payer_days: set[tuple[bytes, int]] = set()
    async for payments in iter_payment_batches(books, _BATCH_SIZE, settings, with_parties=True):
        await history.load(payments)
        for payment in map(ObservedPayment.between_parties, payments):
            if payment.result.is_new:
                is_fraud = labels.is_fraud.get(payment.position)
                example = Example(
                    payment.time_ms,
                    payment.payer,
                    history.compute_customer_features(payment),
                    CONFIRMED_FRAUD_PATTERN if is_fraud else "",
                    is_fraud is not None,
                )
                if example.is_reviewed:
                    reviewed_examples.append(example)
                else:
                    unreviewed_examples.append(example)
                if is_fraud is not None or payment.position in labels.unknown:
                    suspect_payer_days.add((payment.payer, payment.time_ms // DAY_MS))
            history.record_payment(payment)
    legitimate_examples = (
        example
        for example in unreviewed_examples
        if (example.payer, example.time_ms // DAY_MS) not in suspect_payer_days
    )
    return sorted((*reviewed_examples, *legitimate_examples), key=lambda example: example.time_ms)


def interleave_examples(synthetic: Sequence[Example], ledger: Sequence[Example]) -> list[Example]:
    """Spread the real training examples evenly over the time span of the synthetic ones. The last
    quarter, which training holds out, then contains a quarter of each set.
    """
    retimed = (
        replace(example, time_ms=synthetic[index * len(synthetic) // len(ledger)].time_ms)
        for index, example in enumerate(ledger)
    )
    return sorted((*synthetic, *retimed), key=lambda example: example.time_ms)
