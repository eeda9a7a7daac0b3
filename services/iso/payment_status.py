"""Payment statuses in ISO 20022 codes.

RJCT is reported only when a payment has provably failed, because the sender will then pay again.
"""

from dataclasses import dataclass
from typing import Final

from tallystick.network.wire.reason_codes import RejectReason

SETTLED: Final = "ACSC"
REJECTED: Final = "RJCT"
OPEN: Final = "PDNG"

OTHER_CONTENT: Final = "AM05"
"""Duplication: an earlier message had the same UETR but different content."""
UNKNOWN_CURRENCY: Final = "AM03"
TOO_LATE: Final = "AB03"
"""Settlement was aborted because it timed out."""
AFTER_CUTOFF: Final = "TM01"
BANK_UNREACHABLE: Final = "AB08"
"""The payee's bank could not be reached."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """A payment's ISO 20022 status, with its reason."""

    status: str
    reason: str | None = None
    """An ISO 20022 status reason code."""
    text: str | None = None
    settled_ms: int | None = None
    entry: str | None = None
    """The reference of the payment's entry in account reports."""
    is_waiting: bool = False
    """The payment is on the ledger, where it is held for review or queued."""

    @property
    def is_final(self) -> bool:
        return self.status != OPEN


HELD: Final = Verdict(OPEN, None, "The payment is held for manual review.", is_waiting=True)
_WAITING: Final[dict[RejectReason | None, str]] = {
    RejectReason.INSUFFICIENT_FUNDS: "The payment is queued until the account has enough funds.",
    RejectReason.AWAITING_EARLIEST_TIME: RejectReason.AWAITING_EARLIEST_TIME.sentence,
    RejectReason.BEHIND_IN_QUEUE: RejectReason.BEHIND_IN_QUEUE.sentence,
    RejectReason.AWAITING_CAPTURE: RejectReason.AWAITING_CAPTURE.sentence,
    RejectReason.AWAITING_COUNTERPARTY: RejectReason.AWAITING_COUNTERPARTY.sentence,
}
"""The explanation of each pending state other than a review."""
RECALLED: Final = Verdict(REJECTED, "DS02", "The payment was recalled before it was made.")

_REFUSAL: Final = b"refused:"
"""Prefix of the note of a marker that records a rejection. The reason code follows."""

_CODES: Final = {
    RejectReason.KEYS_REPLACED: "DS0H",
    RejectReason.UNKNOWN_ACCOUNT: "AC02",
    RejectReason.WRONG_KEYS: "DS0H",
    RejectReason.ID_TAKEN: OTHER_CONTENT,
    RejectReason.UNKNOWN_CREDITOR: "AC03",
    RejectReason.UNKNOWN_ASSET: "AM03",
    RejectReason.INSUFFICIENT_FUNDS: "AM04",
    RejectReason.NOT_PERMITTED: "AG01",
    RejectReason.SAME_ACCOUNT: "AC03",
    RejectReason.SETTLE_BY_PASSED: TOO_LATE,
    RejectReason.PAST_DEADLINE: TOO_LATE,
    RejectReason.CAP_PER_PAYMENT: "AM02",
    RejectReason.ROLLING_TOTAL: "AM14",
    RejectReason.MISSING_RULE: "AM02",
    RejectReason.DENIED: "FR01",
    RejectReason.CANCELLED: "DS02",
    RejectReason.NOBODY_DECIDED: TOO_LATE,
    # "Reason not specified". A regulatory or blocked-account code would tip off the customer.
    RejectReason.DECLINED: "MS03",
    RejectReason.LIMIT_EXCEEDED: "AM14",
    RejectReason.REVOKED: "DS02",
    RejectReason.NOT_FUNDED: "AM04",
    RejectReason.QUEUE_FULL: "QUEUE_FULL",  # proprietary: the ISO code list has none for this
    RejectReason.AFTER_CUSTOMER_CUTOFF: AFTER_CUTOFF,
    RejectReason.AFTER_INTERBANK_CUTOFF: AFTER_CUTOFF,
    RejectReason.BUSINESS_DAY_CLOSED: AFTER_CUTOFF,
    RejectReason.UNSETTLED_AT_CLOSE: "ED05",
    RejectReason.NOT_A_SETTLEMENT_ACCOUNT: "AG01",
}


def waiting(reason: RejectReason | None) -> Verdict:
    """Return the PDNG status for a payment that is pending on the ledger for `reason`."""
    text = _WAITING.get(reason)
    return HELD if text is None else Verdict(OPEN, None, text, is_waiting=True)


def expired(reason: RejectReason) -> Verdict:
    """Return the RJCT status for a payment that has expired on the ledger for `reason`."""
    return Verdict(REJECTED, _CODES.get(reason, TOO_LATE), reason.sentence)


def rejected(reason: RejectReason) -> Verdict:
    """Return the RJCT status for a payment that the ledger has rejected for `reason`."""
    return Verdict(REJECTED, _CODES.get(reason, "NARR"), reason.sentence)


def refused(code: str, text: str) -> Verdict:
    """Return the RJCT status for a payment that the gateway itself rejects.

    `refusal_markers` records the rejection on the ledger before it is reported.
    """
    return Verdict(REJECTED, code, text)


def refusal_note(verdict: Verdict) -> bytes:
    """Encode a rejection as the 32-byte note of a ledger transaction. The note contains the reason
    code but not the explanation.
    """
    return (_REFUSAL + (verdict.reason or "NARR").encode()).ljust(32, b"\0")


def refusal_in(note: bytes) -> Verdict | None:
    """Decode the rejection that is recorded in a ledger transaction's note, or return None if the
    note is not a rejection.
    """
    if not note.startswith(_REFUSAL):
        return None
    code = note.removeprefix(_REFUSAL).rstrip(b"\0").decode(errors="replace")[:4]
    if code == RECALLED.reason:
        return RECALLED
    return refused(code, "The payment was rejected earlier, and its UETR cannot be used again.")
