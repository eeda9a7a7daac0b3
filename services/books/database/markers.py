"""Recognizes the ISO 20022 gateway's markers in the `payments` table.

The definition is that of `network.proofs.payment_refs.is_marker`. Most markers are pure
bookkeeping. A rejection marker stands for a payment that the gateway rejected: it has that
payment's id and reason code, but neither its amount nor its payee.
"""

from enum import Enum
from typing import Final

from sqlalchemy import ColumnElement, Table, and_, or_

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.wallet.core.marker_transactions import REJECTION_PREFIX

_TRANSFER: Final = NUMBER_BY_KIND[Transfer]


class MarkerFilter(Enum):
    """Which markers a query returns."""

    ALL = "all"
    """For programs, which must see every position."""
    REJECTIONS = "rejections"
    """For lists of payments, which show a rejection marker as the payment that it stands for."""
    NONE = "none"


def is_marker_row(kind: int, payer: int, payee: int | None, request: bytes | None) -> bool:
    """Return whether a row of `payments` with these values is a marker."""
    return kind == _TRANSFER and payer == payee and request is not None


def marker_condition(payments: Table) -> ColumnElement[bool]:
    """Return `is_marker_row` as a SQL condition."""
    columns = payments.c
    is_to_self = columns.payer == columns.payee
    return and_(columns.kind == _TRANSFER, is_to_self, columns.request.is_not(None))


def rejection_condition(payments: Table) -> ColumnElement[bool]:
    """Return the SQL condition for rejection markers (see `parse_rejection_code`).

    A marker with another reason than SAME_ACCOUNT did not get the id, so it rejected nothing.
    """
    columns = payments.c
    has_note = columns.request.between(REJECTION_PREFIX, REJECTION_PREFIX + b"\xff" * 32)
    has_id = columns.reason == RejectReason.SAME_ACCOUNT.number
    has_uetr = or_(
        columns.id <= bytes(8) + b"\xff" * 24, columns.id.between(b"pacs.004", b"pacs.00:")
    )
    return and_(marker_condition(payments), has_id, has_note, has_uetr)
