"""Tells the pacs.004 that the gateway wrote for officers from the payment hub's own returns."""

from typing import Final

from tallystick.network.iso20022.values import Return
from tallystick.network.proofs.uetr_ids import derive_return_ids
from tallystick.services.compliance.stops.decisions import Step
from tallystick.services.compliance.stops.facts import Stop
from tallystick.services.compliance.stops.store import StoppedPayment
from tallystick.services.iso.messages.message_ids import response_message_id
from tallystick.services.iso.messages.payment_status import PENDING, RECALLED, Verdict

_AWAITS_ORDER: Final = Verdict(PENDING, None, "The return is being checked.")


def derive_return_message_id(payment: StoppedPayment, return_id: bytes) -> str:
    """Return the `MsgId` of the officers' return with this ledger id."""
    attempt = [bytes(id_) for id_ in derive_return_ids(payment.payment)].index(return_id)
    return response_message_id(payment.digest, f"return {attempt}" if attempt else "return")


def is_ordered_return(returned: Return, payment: StoppedPayment) -> bool:
    """Return whether the gateway wrote a message for an order, which may be void by now."""
    return any(
        returned.message_id == derive_return_message_id(payment, id_)
        for id_ in derive_return_ids(payment.payment)
    )


def find_obstacle(returned: Return, stop: Stop) -> Verdict | None:
    """Return why the officers' message may not be signed, or None if its order is in force."""
    claimed_id = stop.payment.return_message
    is_claimed = claimed_id and returned.message_id == derive_return_message_id(
        stop.payment, claimed_id
    )
    if not is_claimed:
        return RECALLED
    return None if (stop.step, stop.return_id) == (Step.RETURN, claimed_id) else _AWAITS_ORDER
