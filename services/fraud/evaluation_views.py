"""Defines which payments are visible during evaluation: the supervisor sees all, and a bank sees
those to and from its own accounts.

A bank ranks only its own customers' payments, because it can hold only those. Every payment is
therefore ranked exactly once in both views, and their results are comparable.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final
from zlib import crc32

from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.payment_record import LabelledPayment
from tallystick.services.fraud.training_examples import Example

BANKS: Final = 4

View = Callable[[bytes], int]
"""Maps an account to the number of the party that sees its payments."""


def supervisor_view(_: bytes) -> int:
    """Map every account to one viewer, as for a supervisor who sees all banks' payments."""
    return 0


def bank_view(account: bytes) -> int:
    """Assign a synthetic account to a bank by hashing its id."""
    return crc32(account) % BANKS


VIEWS: Final[dict[str, View]] = {"supervisor": supervisor_view, "one bank of four": bank_view}


def iter_visible_examples(
    payments: Iterable[LabelledPayment], view: View, is_selected: Callable[[LabelledPayment], bool]
) -> Iterator[Example]:
    """Yield a labelled example for each selected payment. Its features use only the history that
    the evaluating party (the supervisor or the payer's bank) can see.

    Payments that `is_selected` does not select only add to the history.
    """
    histories: defaultdict[int, PaymentHistory] = defaultdict(PaymentHistory)
    for sample in payments:
        payment = sample.payment
        payer_view = view(payment.payer)
        payee_view = view(payment.payee)
        if payment.went.is_new and is_selected(sample):
            features = histories[payer_view].compute_features(payment)
            yield Example(payment.time_ms, payment.payer, features, sample.pattern)
        histories[payer_view].record_payment(payment)
        if payee_view != payer_view:
            histories[payee_view].record_payment(payment)
