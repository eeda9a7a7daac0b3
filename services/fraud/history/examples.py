"""Builds training examples from a bank's exported history."""

from collections import deque
from collections.abc import Iterable
from itertools import takewhile

from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.ledger_examples import EXAMPLES_MAX
from tallystick.services.fraud.payment_record import LabelledPayment
from tallystick.services.fraud.training_examples import Example


def history_examples(
    payments: Iterable[LabelledPayment], before_ms: int | None = None
) -> list[Example]:
    """Return the newest `EXAMPLES_MAX` examples before `before_ms`, in chronological order.

    Undecided payments only add to the account history. If the file has no labels at all, every
    payment counts as legitimate, which calibrates the score scale to the bank's customers.

    Raises:
        OperationalError: No payment precedes `before_ms`.
    """
    memory, has_labels = PaymentHistory(), False
    examples: deque[Example] = deque(maxlen=EXAMPLES_MAX)
    for each in takewhile(lambda one: not before_ms or one.payment.time_ms < before_ms, payments):
        payment = each.payment
        if each.is_labelled and not has_labels:
            has_labels = True
            examples.clear()
        if each.is_labelled or not has_labels:
            features = memory.features(payment)
            examples.append(Example(payment.time_ms, payment.payer, features, each.pattern))
        memory.take(payment)
    if not examples:
        raise OperationalError("the history file has no payments before the time in --before")
    return list(examples)
