"""Recognises entries that a later release wrote and this release cannot interpret.

This guards against a reader that an upgrade has missed, such as a relay. An entry is unknown if its
kind, status or cause is. No reader reports it as a payment. The Kafka relay waits at it, readers
that list entries give it the status `unknown` and no movement, and the others skip it.
"""

from enum import IntEnum
from typing import Final, TypeAlias

import msgspec
from sqlalchemy import ColumnElement, Table, and_

from tallystick.contracts.aml.measures import RESTRICTION_RULE, decode_rule_number
from tallystick.network.proofs.aml_findings import DECISIONS, Finding2
from tallystick.network.proofs.receipts import Cause, Finding, Status
from tallystick.network.wire.transactions.codec import ALL_KIND_NAMES


class UnknownStatus(IntEnum):
    """A placeholder status for an entry that a later release wrote and this release cannot
    interpret. Its value never occurs on the ledger.
    """

    UNKNOWN = 0


EntryStatus: TypeAlias = Status | UnknownStatus

STATUS_NAMES: Final[dict[int, str]] = {
    status: status.name.lower() for status in (*Status, *UnknownStatus)
}
"""The name of each status in JSON documents."""

_STATUSES: Final = {int(status): status for status in Status}
_ROW_FIELDS: Final = 8
"""The number of fields in the stored finding of a limit row. Older rules have six."""
_CAUSES: Final = frozenset(map(int, Cause))
_decode_findings: Final = msgspec.msgpack.Decoder(tuple[Finding, ...]).decode


def resolve_entry_status(kind: int, status: int, cause: int) -> EntryStatus:
    """Return the status of a row of `payments`, or `UNKNOWN` if the row cannot be interpreted."""
    if kind in ALL_KIND_NAMES and cause in _CAUSES:
        return _STATUSES.get(status, UnknownStatus.UNKNOWN)
    return UnknownStatus.UNKNOWN


def known_row_condition(payments: Table) -> ColumnElement[bool]:
    """Return a SQL condition that selects the payment rows whose type, status and cause this
    release recognizes.
    """
    return and_(
        payments.c.kind.in_(sorted(ALL_KIND_NAMES)),
        payments.c.status.in_(sorted(_STATUSES)),
        payments.c.cause.in_(sorted(_CAUSES)),
    )


def decode_known_findings(encoded: bytes) -> tuple[Finding, ...]:
    """Decode a payment's stored AML findings, skipping any whose rule, decision or format this
    release does not recognize.
    """
    try:
        return _decode_findings(encoded)
    except msgspec.ValidationError:
        return tuple(filter(None, map(_convert_known_finding, msgspec.msgpack.decode(encoded))))


def decode_limit_findings(encoded: bytes) -> tuple[Finding2, ...]:
    """Decode the findings of limit rows and restrictions among a payment's stored findings."""
    return tuple(
        Finding2(rule, version, outcome, unit, window_s, observed, threshold, headroom)
        for rule, version, outcome, observed, threshold, headroom, unit, window_s in (
            fields for fields in msgspec.msgpack.decode(encoded) if len(fields) == _ROW_FIELDS
        )
        if outcome < len(DECISIONS)
        and (rule == RESTRICTION_RULE or decode_rule_number(rule) is not None)
    )


def _convert_known_finding(fields: object) -> Finding | None:
    try:
        return msgspec.convert(fields, Finding)
    except msgspec.ValidationError:
        return None
