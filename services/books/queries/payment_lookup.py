"""Finds payments by id or by payment reference. An id can be given in its ledger form or as the
text from which it was derived.
"""

import re
from collections.abc import Sequence
from typing import Final

from sqlalchemy import ColumnElement, select

from tallystick.network.proofs.uetr_ids import ids_for_uetr, parse_uetr_id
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

    A reference or end-to-end id matches only if the viewer may read it. A UETR matches every
    message type and attempt. Raises `Refused(BAD_FIELD)` for text that looks like an id but is
    malformed.
    """
    found: set[int] = set()
    if isinstance(wanted.id, str):
        found = _by_reference(look, viewer, wanted.id) | _by_message(look, viewer, wanted.id)
    try:
        id_ = wanted.id_bytes or b""
    except Refused:
        if not found and _LOOKS_LIKE_ID.fullmatch(str(wanted.id)):
            raise
        return found
    is_uetr = isinstance(wanted.id, str) and "-" in wanted.id  # 64 hex digits are one exact id
    parsed = parse_uetr_id(id_) if is_uetr else None
    return found | _by_ids(look, [id_] if parsed is None else ids_for_uetr(parsed.uetr))


def _by_ids(look: ReadSnapshot, ids: Sequence[bytes], *conditions: ColumnElement[bool]) -> set[int]:
    """Return the positions of the newest `SAME_ID_MAX` payments that have one of these ids and meet
    the conditions. The ids must all end in the same 8 bytes.
    """
    payments = look.tables.payments.c
    statement = select(payments.position).where(
        payments.id_end == id_end(ids[0]), payments.id.in_(ids), *conditions
    )
    rows = look.connection.execute(statement.order_by(payments.position.desc()).limit(SAME_ID_MAX))
    return {position for (position,) in rows}


def _by_reference(look: ReadSnapshot, viewer: Viewer, text: str) -> set[int]:
    found: set[int] = set()
    if look.vault is None:
        return found
    for account, id_ in payment_references.named(look.connection, look.vault, text):
        side = viewer.side(account, participant_of(look, account), None, None)
        if PaymentDetail.REFERENCE in VISIBLE_DETAILS[side]:
            found |= _by_ids(look, [id_], _is_paid_by(look, account))
    return found


def _by_message(look: ReadSnapshot, viewer: Viewer, text: str) -> set[int]:
    positions: set[int] = set()
    if look.messages is None or look.vault is None or viewer.staff_bank is None:
        return positions
    for match in look.messages.search(look.connection, look.vault, viewer.staff_bank, text):
        if match.payer is not None:
            condition = _is_paid_by(look, match.payer)
        else:
            condition = look.tables.payments.c.request == match.commitment
        positions |= _by_ids(look, [match.id], condition)
    return positions


def _is_paid_by(look: ReadSnapshot, account: bytes) -> ColumnElement[bool]:
    return look.tables.payments.c.payer == account_number(look, account)
