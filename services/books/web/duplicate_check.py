"""Finds what was paid before under the id that a form is going to pay under, so that a reload, a second click or another tab pays nothing.

The ledger refuses a second payment under an id for about two days; the books remember it for ever. Not here: which id a form has.
"""

from collections.abc import Iterable
from typing import Final

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.api.query_parameters import MIN_HEIGHT
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries import payment
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import KnownPayment
from tallystick.services.books.visibility import Viewer

TOOK_NO_ID: Final = frozenset(
    {RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS, RejectReason.ID_TAKEN}
)
"""Reasons of transactions that left their id to another one."""

BEFORE: Final = "before"
"""In the address of a payment's page: whoever comes here had made this payment before, and has paid nothing now."""


def made_under(look: Look, viewer: Viewer, payer: AccountId, id_: PaymentId) -> KnownPayment | None:
    """The payment that took this id of an account, whatever became of it; None if the id is free."""
    try:
        found = payment(look, viewer, (payer, id_))
    except Refused as refused:
        if refused.reason is not RejectReason.NOT_FOUND:
            raise
        return None
    return None if found.reason in TOOK_NO_ID else found  # anybody can have such bytes rejected


def next_attempt(
    look: Look, viewer: Viewer, payer: AccountId, ids: Iterable[PaymentId]
) -> tuple[PaymentId, KnownPayment | None]:
    """The first of these ids that no rejected payment has used up, and what has settled under it, or may yet."""
    for id_ in ids:
        found = made_under(look, viewer, payer, id_)
        if found is None or found.status not in (Status.REJECTED, Status.EXPIRED):
            return id_, found
    raise Refused(RejectReason.BAD_FIELD, "Too many attempts were rejected: begin anew.")


def page_of(place: Place, *, before: bool) -> str:
    """The address of a payment's page, for whoever has just paid. `before`: this time he has paid nothing."""
    told = f"&{BEFORE}=yes" if before else ""
    return f"/payments/{place}?{MIN_HEIGHT}={place.height}{told}"
