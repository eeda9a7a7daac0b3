"""Finds payments by id or by payment reference. An id can be given in its ledger form or as the
text from which it was derived.
"""

import re
from collections.abc import Sequence
from typing import Final

from sqlalchemy import ColumnElement, select

from tallystick.network.proofs.uetr_ids import ids_for_uetr, parse_uetr_id
from tallystick.network.wire.errors import Refused
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.name_lookup import (
    lookup_account_bank,
    lookup_account_number,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store import payment_references
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.visibility import VISIBLE_DETAILS, PaymentDetail, Viewer

SAME_ID_MAX: Final = 1_000
"""Maximum number of payments examined per id. Any account may use an id, and may resubmit it."""

_LOOKS_LIKE_ID: Final = re.compile(r"\s*(0x)?[0-9a-fA-F]+(-[0-9a-fA-F]+){0,4}\s*")
"""Matches text that looks like a hex id or a UETR, even if a digit is missing."""


def find_positions_by_id(snapshot: ReadSnapshot, viewer: Viewer, query: PaymentQuery) -> set[int]:
    """Return the positions of the payments with the id or reference in the query.

    A reference or end-to-end id matches only if the viewer may read it. A UETR matches every
    message type and attempt. Raises `Refused(BAD_FIELD)` for text that looks like an id but is
    malformed.
    """
    positions: set[int] = set()
    if isinstance(query.id, str):
        positions |= _find_by_reference(snapshot, viewer, query.id)
        positions |= _find_by_message(snapshot, viewer, query.id)
    try:
        payment_id = query.id_bytes or b""
    except Refused:
        if not positions and _LOOKS_LIKE_ID.fullmatch(str(query.id)):
            raise
        return positions
    is_uetr = isinstance(query.id, str) and "-" in query.id  # 64 hex digits are one exact id
    uetr_id = parse_uetr_id(payment_id) if is_uetr else None
    payment_ids = [payment_id] if uetr_id is None else ids_for_uetr(uetr_id.uetr)
    return positions | _find_by_ids(snapshot, payment_ids)


def _find_by_ids(
    snapshot: ReadSnapshot, ids: Sequence[bytes], *conditions: ColumnElement[bool]
) -> set[int]:
    """Return the positions of the newest `SAME_ID_MAX` payments that have one of these ids and meet
    the conditions. The ids must all end in the same 8 bytes.
    """
    payments = snapshot.tables.payments.c
    statement = select(payments.position).where(
        payments.id_end == id_suffix(ids[0]), payments.id.in_(ids), *conditions
    )
    rows = snapshot.connection.execute(
        statement.order_by(payments.position.desc()).limit(SAME_ID_MAX)
    )
    return {position for (position,) in rows}


def _find_by_reference(snapshot: ReadSnapshot, viewer: Viewer, text: str) -> set[int]:
    positions: set[int] = set()
    if snapshot.vault is None:
        return positions
    for account, payment_id in payment_references.find_payments_by_reference(
        snapshot.connection, snapshot.vault, text
    ):
        side = viewer.get_payment_relationship(
            account, lookup_account_bank(snapshot, account), None, None
        )
        if PaymentDetail.REFERENCE in VISIBLE_DETAILS[side]:
            positions |= _find_by_ids(snapshot, [payment_id], _payer_condition(snapshot, account))
    return positions


def _find_by_message(snapshot: ReadSnapshot, viewer: Viewer, text: str) -> set[int]:
    positions: set[int] = set()
    if snapshot.messages is None or snapshot.vault is None or viewer.staff_bank is None:
        return positions
    for match in snapshot.messages.search(
        snapshot.connection, snapshot.vault, viewer.staff_bank, text
    ):
        if match.payer is not None:
            condition = _payer_condition(snapshot, match.payer)
        else:
            condition = snapshot.tables.payments.c.request == match.commitment
        positions |= _find_by_ids(snapshot, [match.id], condition)
    return positions


def _payer_condition(snapshot: ReadSnapshot, account: bytes) -> ColumnElement[bool]:
    return snapshot.tables.payments.c.payer == lookup_account_number(snapshot, account)
