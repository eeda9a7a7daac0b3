"""Finds payments by id or by payment reference. An id can be given in its ledger form or as the
text from which it was derived.
"""

import re
from typing import Final

from sqlalchemy import select

from tallystick.network.wire.errors import Refused
from tallystick.services.books.queries.filters import PaymentQuery
from tallystick.services.books.queries.name_lookup import account_number, participant_of
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store import payment_references
from tallystick.services.books.tables import id_end
from tallystick.services.books.visibility import VISIBLE_DETAILS, PaymentDetail, Viewer

SAME_ID_MAX: Final = 1_000
"""Maximum number of payments examined per id. Any account may use an id, and may resubmit it."""

_LOOKS_LIKE_ID: Final = re.compile(r"\s*(0x)?[0-9a-fA-F]+(-[0-9a-fA-F]+){0,4}\s*")
"""Matches text that looks like a hex id or a UETR, even if a digit is missing."""


def positions_of(look: ReadSnapshot, viewer: Viewer, wanted: PaymentQuery) -> set[int]:
    """Return the positions of the payments with the id or reference in the query.

    A reference matches only if the viewer may read it. Raises `Refused(BAD_FIELD)` for text that
    looks like an id but is malformed.
    """
    found = _by_reference(look, viewer, wanted.id) if isinstance(wanted.id, str) else set()
    try:
        id_ = wanted.id_bytes or b""
    except Refused:
        if not found and _LOOKS_LIKE_ID.fullmatch(str(wanted.id)):
            raise
        return found
    return found | _by_id(look, id_)


def _by_id(look: ReadSnapshot, id_: bytes, payer: int | None = None) -> set[int]:
    """Return the positions of the newest `SAME_ID_MAX` payments with this id, optionally of one
    payer.
    """
    payments = look.tables.payments.c
    statement = select(payments.position).where(payments.id_end == id_end(id_), payments.id == id_)
    if payer is not None:
        statement = statement.where(payments.payer == payer)
    rows = look.connection.execute(statement.order_by(payments.position.desc()).limit(SAME_ID_MAX))
    return {position for (position,) in rows}


def _by_reference(look: ReadSnapshot, viewer: Viewer, text: str) -> set[int]:
    found: set[int] = set()
    if look.vault is None:
        return found
    for account, id_ in payment_references.named(look.connection, look.vault, text):
        side = viewer.side(account, participant_of(look, account), None, None)
        if PaymentDetail.REFERENCE in VISIBLE_DETAILS[side]:
            found |= _by_id(look, id_, account_number(look, account))
    return found
