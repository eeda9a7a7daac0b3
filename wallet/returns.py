"""Finds how much of a payment the bank's ISO 20022 gateway has returned with a pacs.004.

A return counts against the same payment as refunds do. Its id follows from the payment's UETR.
Before the gateway pays it, it reserves the amount with a marker (`core.markers`) under the
payment's next refund id, so a concurrent refund cannot miss it.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from tallystick.network.proofs.payment import uetr_of
from tallystick.network.wire.ids import ParticipantId, PaymentId
from tallystick.network.wire.transactions import MovesMoney
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.markers import RETURN_PREFIX, note_of
from tallystick.wallet.core.outcomes import Interim, Outcome, ReceiptOutcome, Rejected, Settled
from tallystick.wallet.errors import Archived, Denied, NotFound
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.settling_requests import Settling
from tallystick.wallet.used_ids import NoOutcome

_BANK_TRANSFER_PREFIX: Final = b"pacs.009".ljust(16, b"\0")


class Returned(NamedTuple):
    """The amount of a payment's return, in minor units."""

    settled_minor: int = 0
    pending_minor: int = 0
    """Reserved or held, so it may still settle."""


async def returned(
    wallet: Settling, payment: Entry, used: Iterable[ReceiptOutcome], timeout_s: float | None
) -> Returned:
    """Return what the gateway has returned of an incoming payment, or is about to return.

    Args:
        used: The outcomes under all used refund ids of the payment.

    Raises:
        Unreachable: The nodes cannot say whether a return exists.
    """
    if uetr_of(payment.id) is None and not payment.id.startswith(_BANK_TRANSFER_PREFIX):
        return Returned()
    id_ = PaymentId(RETURN_PREFIX + payment.id[16:])
    own = await wallet.used_ids.outcome_ever(wallet.account, id_, timeout_s)
    if not isinstance(own, NoOutcome):
        return _amount(own, payment)
    markers = (each for each in used if isinstance(each, Rejected))
    reserved = [it.amount_minor or 0 for it in markers if _note(it) == id_]
    if reserved:
        return Returned(pending_minor=max(reserved))
    # The bank may have returned the payment from its root account. A token that is bound to
    # this account cannot see that.
    with suppress(Denied, NotFound, Archived):
        bank = ParticipantId((await wallet.reader.balance(wallet.account)).participant)
        root = wallet.terms.root_account(bank)
        if root != wallet.account:
            return _amount(await wallet.reader.resolve(root, id_, None), payment)
    return Returned()


def _note(outcome: Rejected) -> bytes:
    return note_of(decode(outcome.receipt.transaction))


def _amount(outcome: Outcome, payment: Entry) -> Returned:
    if not isinstance(outcome, Settled | Interim):
        return Returned()
    signed = decode(outcome.receipt.transaction)
    if not isinstance(signed, MovesMoney):
        return Returned()
    if (signed.creditor, signed.asset) != (payment.counterparty, payment.asset):
        return Returned()
    if isinstance(outcome, Settled):
        return Returned(settled_minor=signed.amount_minor)
    return Returned(pending_minor=signed.amount_minor)
