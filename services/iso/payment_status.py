"""What is said of a payment, in ISO 20022's codes: never that it failed, unless that is proven. Who hears RJCT pays again."""

from dataclasses import dataclass
from typing import Final

from tallystick.network.wire.reason_codes import RejectReason

SETTLED: Final = "ACSC"
REJECTED: Final = "RJCT"
OPEN: Final = "PDNG"

OTHER_CONTENT: Final = "AM05"
"""Duplication: a message with this UETR came before, and said something else."""
UNKNOWN_CURRENCY: Final = "AM03"
TOO_LATE: Final = "AB03"
"""The settlement took too long, and is given up."""
BANK_SILENT: Final = "AB08"
"""The payee's bank could not be reached."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """A payment's status, and why."""

    status: str
    reason: str | None = None
    """A code of ISO 20022's list of reasons for a status."""
    text: str | None = None
    settled_ms: int | None = None
    entry: str | None = None
    """What reports call its entry in the account."""
    is_held: bool = False
    """The ledger holds the payment for manual review."""

    @property
    def is_final(self) -> bool:
        return self.status != OPEN


HELD: Final = Verdict(OPEN, None, "The payment is held for manual review.", is_held=True)
RECALLED: Final = Verdict(REJECTED, "DS02", "The payment was recalled before it was made.")

_REFUSAL: Final = b"refused:"
"""Begins the note of a marker that records a refusal. The reason code follows."""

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
}


def rejected(reason: RejectReason) -> Verdict:
    """The verdict on a payment that the ledger has rejected."""
    return Verdict(REJECTED, _CODES.get(reason, "NARR"), reason.sentence)


def refused(code: str, text: str) -> Verdict:
    """Return the gateway's own refusal. `refusal_markers` records it before it is reported."""
    return Verdict(REJECTED, code, text)


def refusal_note(verdict: Verdict) -> bytes:
    """Return the 32 bytes that record a refusal on the ledger: its reason code, never its text."""
    return (_REFUSAL + (verdict.reason or "NARR").encode()).ljust(32, b"\0")


def refusal_in(note: bytes) -> Verdict | None:
    """Return the refusal that a marker's note records, or None for any other note."""
    if not note.startswith(_REFUSAL):
        return None
    code = note.removeprefix(_REFUSAL).rstrip(b"\0").decode(errors="replace")[:4]
    if code == RECALLED.reason:
        return RECALLED
    return refused(code, "The payment was rejected earlier, and its UETR cannot be used again.")
