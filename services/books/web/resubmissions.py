"""Finds the resubmission of a failed payment, so that a user who sees "rejected" does not pay a
second time.

The wallet (`ids_after`) and the ISO 20022 gateway (`attempt_ids`) derive the ids of later attempts.
"""

from collections.abc import Iterable

from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.uetr_ids import attempt_ids
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries import payment
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import KnownPayment, Line
from tallystick.services.books.visibility import Viewer
from tallystick.wallet.core.retry_ids import ids_after

_FAILED = (Status.REJECTED, Status.EXPIRED)


def find_resubmission(
    look: ReadSnapshot, viewer: Viewer, payer: bytes, failed: Line | KnownPayment
) -> KnownPayment | None:
    """Find the payment that took the place of a failed one, or return None if the user can see no
    such payment.

    It is either the latest retry from a payment file or the gateway, or the earlier payment that
    had already used the same id.
    """
    if failed.status not in _FAILED:
        return None
    holder = _payment_by_id(look, viewer, payer, failed.id)
    if holder is None:
        return None
    if holder.place != failed.place:  # a different payment holds this id
        is_first = failed.reason is RejectReason.ID_TAKEN and holder.place < failed.place
        return holder if is_first else None
    attempts = attempt_ids(failed.id)
    gateway_ids = attempts[attempts.index(PaymentId(failed.id)) + 1 :]
    file_ids = ids_after(failed.reference or failed.id.hex(), PaymentId(failed.id))
    last = _last_attempt(look, viewer, payer, failed, gateway_ids)
    return last or _last_attempt(look, viewer, payer, failed, file_ids)


def _last_attempt(
    look: ReadSnapshot,
    viewer: Viewer,
    payer: bytes,
    failed: Line | KnownPayment,
    ids: Iterable[bytes],
) -> KnownPayment | None:
    last = None
    for id_ in ids:
        later = _payment_by_id(look, viewer, payer, id_)
        if later is None or later.place < failed.place:
            break
        last = later
        if later.status not in _FAILED:
            break
    return last


def _payment_by_id(
    look: ReadSnapshot, viewer: Viewer, payer: bytes, id_: bytes
) -> KnownPayment | None:
    try:
        found = payment(look, viewer, (payer, id_))
    except Refused:
        return None
    return found if found.place.height <= look.as_of.height else None
