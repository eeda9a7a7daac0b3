"""Interprets the table `payments` of an audit export as `payment_source` interprets the ledger.

That table has one row per outcome, and it includes movements that no account holder chose.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from tallystick.network.proofs.outcome_checks import UNAUTHORISED
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.tabular.column_headers import PAYMENT_HEADERS, Headers

EXPORT_HEADERS: Final[Headers] = {
    **PAYMENT_HEADERS,
    "id": ["digest"],
    "moved_minor": ["movedminor"],
    **{name: [name] for name in ("kind", "reason", "cause")},
}
_REQUIRED: Final = {
    "block_time",
    "payer",
    "payee",
    "status",
    "moved_minor",
    "kind",
    "reason",
    "cause",
}
_OMITTED_REASONS: Final = {reason.code for reason in (*UNAUTHORISED, RejectReason.UNKNOWN_ASSET)}


def is_audit_export(header: Sequence[str]) -> bool:
    """Return whether a header is that of an export's `payments`, possibly with more columns."""
    return _REQUIRED.issubset(header)


def is_release(fields: Mapping[str, str]) -> bool:
    """Return whether a row settles a payment that an earlier row shows as pending."""
    return fields.get("cause", "transaction") != "transaction" and fields.get("status") == "settled"


def is_bookkeeping(fields: Mapping[str, str]) -> bool:
    """Return whether a row is neither an account holder's attempt to pay nor its settlement. The
    gateway's markers are among the transfers from an account to itself.
    """
    return "cause" in fields and (
        fields["kind"] in ("issue", "redeem", "seize")
        or fields["payer"] == fields["payee"]
        or fields["reason"] in _OMITTED_REASONS
        or (fields["cause"] != "transaction" and not is_release(fields))
    )
