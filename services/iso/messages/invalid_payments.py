"""Turns the errors of a readable payment into an obstacle for `status.next_step`.

Such a payment is stored like any other. It is rejected only if its id is unused, and only once the
ledger has recorded that.
"""

from typing import Final

from tallystick.network.iso20022.errors import Fault
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Return
from tallystick.services.iso.messages.execution_dates import FUTURE_DATE
from tallystick.services.iso.messages.payment_status import Verdict, gateway_rejection_status

_REASON_BY_TAG: Final = {
    "IBAN": "AC01",
    **dict.fromkeys(("BICFI", "BIC"), "RC01"),
    **dict.fromkeys(("IntrBkSttlmAmt", "InstdAmt", "Amt"), "AM12"),
    **dict.fromkeys(("IntrBkSttlmDt", "FrTm", "ReqdExctnDt"), FUTURE_DATE),
    "LclInstrm": "FF05",  # release 0.6.0 stored this error with an order that has INST
}
"""A malformed date makes its file unreadable, so an error in a date means that it is too early."""
_OTHER_REASON: Final = "FF01"


def can_reject_alone(payment: Message) -> bool:
    """Return whether an error may use up a payment's id. A return could not get another."""
    return not isinstance(payment.content, Return)


def build_invalid_status(payment: Message) -> Verdict:
    """Return the rejection for a payment's errors. Its text quotes no account or name."""
    faults = payment.payment_faults
    code = _REASON_BY_TAG.get(faults[0].element.rpartition("/")[2], _OTHER_REASON)
    return gateway_rejection_status(code, " ".join(map(_describe_error, faults)))


def _describe_error(fault: Fault) -> str:
    """Omit the payment's position, which may differ when the status answers a resend."""
    _, separator, rest = fault.element.partition("/CdtTrfTxInf")
    path = rest.partition("/")[2] if separator else fault.element
    return f"{path or 'The payment'} {fault.rule}."
