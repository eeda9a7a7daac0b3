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
from tallystick.wallet.core.marker_transactions import REJECTION_PREFIX, UETR_ASSIGNMENT_NOTES

_TRANSFER: Final = NUMBER_BY_KIND[Transfer]

_ISO_CODES: Final = {
    RejectReason.UNKNOWN_ACCOUNT: (b"AC02",),
    RejectReason.UNKNOWN_CREDITOR: (b"AC03", b"RC04", b"RC07"),
    RejectReason.UNKNOWN_ASSET: (b"AM03",),
    RejectReason.CAP_PER_PAYMENT: (b"AM02",),
    RejectReason.MISSING_RULE: (b"AM02",),
    RejectReason.ROLLING_TOTAL: (b"AM14",),
    RejectReason.LIMIT_EXCEEDED: (b"AM14",),
    RejectReason.DECLINED: (b"MS03",),
    RejectReason.DENIED: (b"DS04",),
    RejectReason.CANCELLED: (b"DS02",),
    RejectReason.SETTLE_BY_PASSED: (b"AB03",),
    RejectReason.AFTER_CUSTOMER_CUTOFF: (b"TM01",),
    RejectReason.AFTER_INTERBANK_CUTOFF: (b"TM01",),
    RejectReason.BUSINESS_DAY_CLOSED: (b"TM01",),
}
"""The codes with which the gateway rejects a payment for the same cause as the ledger."""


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
    is_assignment = columns.request.between(*UETR_ASSIGNMENT_NOTES)
    has_id = columns.reason == RejectReason.SAME_ACCOUNT.number
    has_uetr = or_(
        columns.id <= bytes(8) + b"\xff" * 24, columns.id.between(b"pacs.004", b"pacs.00:")
    )
    return and_(marker_condition(payments), has_id, has_note, ~is_assignment, has_uetr)


def rejection_reason_condition(payments: Table, reason: RejectReason) -> ColumnElement[bool]:
    """Return the SQL condition for the rejection markers whose code corresponds to a reason."""
    notes = [(REJECTION_PREFIX + code).ljust(32, b"\0") for code in _ISO_CODES.get(reason, ())]
    return and_(rejection_condition(payments), payments.c.request.in_(notes))


def has_gateway_code(reason: RejectReason) -> bool:
    """Return whether the gateway also rejects payments for this reason."""
    return reason in _ISO_CODES
