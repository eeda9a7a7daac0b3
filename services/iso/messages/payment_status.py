"""Payment statuses in ISO 20022 codes.

RJCT is reported only when a payment has provably failed, because the sender will then pay again.
"""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final

from tallystick.network.iso20022.status_writer import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.bank_changes import BankDecline

SETTLED: Final = "ACSC"
REJECTED: Final = "RJCT"
PENDING: Final = "PDNG"
BLOCKED: Final = "BLCK"
"""The payment has failed, and its funds must not be refunded (`status.refunds`). This code is only
stored, because in ISO 20022 it denotes a payment that has settled. See `Verdict.to_status`.
"""

DUPLICATE_UETR: Final = "AM05"
"""Duplication: an earlier message had the same UETR but different content."""
COVERED: Final = "AG03"
"""The reason for rejecting a pacs.008 that a pacs.009 with the same UETR settles."""
DECLINED: Final = "MS03"
UNKNOWN_CURRENCY: Final = "AM03"
NOT_FUNDED: Final = "AM04"
TOO_LATE: Final = "AB03"
"""Settlement was aborted because it timed out."""
AFTER_CUTOFF: Final = "TM01"
UNSETTLED_AT_CLOSE: Final = "ED05"
BANK_UNREACHABLE: Final = "AB08"
"""The payee's bank could not be reached."""
AGENT_SUSPENDED: Final = "AG10"
CREDITOR_AGENT_SUSPENDED: Final = "AG11"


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
    """The payment awaits approval, or is on the ledger, where it is held for review or queued."""
    is_warning: bool = False
    """This PDNG is sent even if the payment already has one."""
    recheck_ms: int = 0
    """How long the payment needs no attention, if that is known."""
    is_unverifiable: bool = False
    """The evidence for a final status may be lost, so an operator can resolve the message."""
    rejection: "Verdict | None" = None
    """The status that a BLCK withholds."""
    originator: str | None = None
    """The BIC or name of the payee's bank, if it has openly refused the payment."""
    is_from_marker: bool = field(default=False, compare=False)
    """A marker has the id, so the ledger has neither ordered this attempt nor blocked its funds."""

    def to_status(self) -> Status:
        """Return the hub's status. Any hub keeps the debit after PDNG, as a block requires."""
        if self.status == BLOCKED:
            return Status(
                PENDING, "BLOCKED", "The payment has failed. Its funds must stay blocked."
            )
        return Status(self.status, self.reason, self.text)

    @property
    def is_final(self) -> bool:
        return self.status not in (PENDING, BLOCKED)

    @property
    def has_failed(self) -> bool:
        return self.status in (REJECTED, BLOCKED)

    @property
    def outcome(self) -> "Verdict":
        """The status that the payment would have if its funds were not blocked."""
        return self.rejection or self

    @property
    def settlement_time(self) -> datetime | None:
        """When the payment settled, if that is known."""
        settled_ms = self.settled_ms
        return None if settled_ms is None else datetime.fromtimestamp(settled_ms / 1_000, UTC)

    @property
    def has_missed_date(self) -> bool:
        """Whether the payment was rejected only because its value date had ended."""
        return self.status == REJECTED and self.reason in (AFTER_CUTOFF, UNSETTLED_AT_CLOSE)

    @property
    def allows_later_attempt(self) -> bool:
        """Whether the payment may have another attempt. AM05 and BLCK hide the status of its id."""
        return self.has_missed_date or self.reason == DUPLICATE_UETR or self.status == BLOCKED


HELD: Final = Verdict(PENDING, None, "The payment is held for manual review.", is_waiting=True)
QUEUED: Final = Verdict(
    PENDING,
    None,
    "The payment is queued until the account has enough funds and no payment with priority is "
    "ahead of it.",
    is_waiting=True,
)
"""A receipt says why a payment entered the queue, which need not be why it is still there."""
_PENDING_TEXTS: Final[dict[RejectReason | None, str | None]] = {
    RejectReason.INSUFFICIENT_FUNDS: QUEUED.text,
    RejectReason.BEHIND_IN_QUEUE: QUEUED.text,
    RejectReason.AWAITING_EARLIEST_TIME: (
        "The payment is queued until its earliest settlement time has passed and the account has "
        "enough funds."
    ),
    RejectReason.AWAITING_CAPTURE: RejectReason.AWAITING_CAPTURE.sentence,
    RejectReason.AWAITING_COUNTERPARTY: RejectReason.AWAITING_COUNTERPARTY.sentence,
}
"""The explanation of each pending state other than a review."""
AWAITS_APPROVAL: Final = Verdict(
    PENDING, None, "The payment awaits approval by a second person.", is_waiting=True
)
APPROVAL_DECLINED: Final = Verdict(REJECTED, "DS04", "The bank did not approve the payment.")
APPROVAL_EXPIRED: Final = Verdict(REJECTED, TOO_LATE, "The payment was not approved in time.")
RECALLED: Final = Verdict(REJECTED, "DS02", "The payment was recalled before it was made.")
NEEDS_COVER: Final = Verdict(
    REJECTED,
    COVERED,
    "Settlement method COVE moves no funds. Send the covering pacs.009 to settle this payment.",
)
DATE_WITHDRAWN: Final = Verdict(
    REJECTED,
    AFTER_CUTOFF,
    "The value date is no longer a business day. Send the payment again with a later value date.",
)
RETURN_WITHDRAWN: Final = Verdict(
    REJECTED,
    AFTER_CUTOFF,
    "The return cannot settle on its value date. Send it again with a later value date.",
)

_ISO_REASON_CODES: Final = {
    RejectReason.KEYS_REPLACED: "DS0H",
    RejectReason.UNKNOWN_ACCOUNT: "AC02",
    RejectReason.WRONG_KEYS: "DS0H",
    RejectReason.UNKNOWN_CREDITOR: "AC03",
    RejectReason.UNKNOWN_ASSET: "AM03",
    RejectReason.INSUFFICIENT_FUNDS: NOT_FUNDED,
    RejectReason.SAME_ACCOUNT: "AC03",
    RejectReason.SETTLE_BY_PASSED: TOO_LATE,
    RejectReason.PAST_DEADLINE: TOO_LATE,
    RejectReason.CAP_PER_PAYMENT: "AM02",
    RejectReason.ROLLING_TOTAL: "AM14",
    RejectReason.MISSING_RULE: "AM02",
    RejectReason.CANCELLED: "DS02",
    RejectReason.NOBODY_DECIDED: TOO_LATE,
    # "Reason not specified". A regulatory or blocked-account code would tip off the customer.
    RejectReason.DECLINED: DECLINED,
    RejectReason.LIMIT_EXCEEDED: "AM14",
    RejectReason.REVOKED: "DS02",
    RejectReason.NOT_FUNDED: NOT_FUNDED,
    RejectReason.BLOCKED_BY_QUEUE: NOT_FUNDED,  # as for a plain payment
    RejectReason.QUEUE_FULL: "QUEUE_FULL",  # proprietary: the ISO code list has none for this
    RejectReason.AFTER_CUSTOMER_CUTOFF: AFTER_CUTOFF,
    RejectReason.AFTER_INTERBANK_CUTOFF: AFTER_CUTOFF,
    RejectReason.BUSINESS_DAY_CLOSED: AFTER_CUTOFF,
    RejectReason.UNSETTLED_AT_CLOSE: UNSETTLED_AT_CLOSE,
    RejectReason.NOT_A_SETTLEMENT_ACCOUNT: "AG01",
}
_TEXTS: Final = {
    RejectReason.NOBODY_DECIDED: "The held payment was not released before its deadline.",
    RejectReason.CANCELLED: "The held payment was cancelled.",
    RejectReason.KEYS_REPLACED: "The payer's keys were replaced while the payment was held.",
}
"""The ledger's own texts say that the funds are free again, but a hit may have blocked them."""
_REPORTED_AS: Final = {
    # The customer must not be able to tell a reviewer's decision from another control.
    RejectReason.DENIED: RejectReason.DECLINED,
    # A plain interbank payment gets this reason outside the business day.
    RejectReason.NOT_PERMITTED: RejectReason.BUSINESS_DAY_CLOSED,
}


def pending_status(reason: RejectReason | None) -> Verdict:
    """Return the PDNG status for a payment that is pending on the ledger for `reason`."""
    text = _PENDING_TEXTS.get(reason)
    return HELD if text is None else Verdict(PENDING, None, text, is_waiting=True)


def expired_status(reason: RejectReason) -> Verdict:
    """Return the RJCT status for a payment that has expired on the ledger for `reason`."""
    text = _TEXTS.get(reason, reason.sentence)
    return Verdict(REJECTED, _ISO_REASON_CODES.get(reason, TOO_LATE), text)


def ledger_rejection_status(reason: RejectReason) -> Verdict:
    """Return the RJCT status for a payment that the ledger has rejected for `reason`.

    `ID_TAKEN` gives PDNG, because the transaction that has the id may be the same payment.
    """
    if reason is RejectReason.ID_TAKEN:
        return Verdict(PENDING, None, reason.sentence)
    reason = _REPORTED_AS.get(reason, reason)
    text = _TEXTS.get(reason, reason.sentence)
    return Verdict(REJECTED, _ISO_REASON_CODES.get(reason, "NARR"), text)


def bank_decline_status(decline: BankDecline) -> Verdict:
    """Return the RJCT status for a payment that a bank's suspension or departure prevented.

    A bank's status is public, so naming it tips off no customer.
    """
    code = AGENT_SUSPENDED if decline.is_payers_bank else CREDITOR_AGENT_SUSPENDED
    return Verdict(REJECTED, code, f"{decline.title}: {decline.bank}.")


def gateway_rejection_status(code: str, text: str) -> Verdict:
    """Return the RJCT status for a payment that the gateway itself rejects.

    `refusal_markers` records the rejection on the ledger before it is reported.
    """
    return Verdict(REJECTED, code, text)


def recorded_rejection_status(code: str) -> Verdict:
    """Return the RJCT status for the reason code in a marker, which has no explanation."""
    if code == RECALLED.reason:
        return RECALLED
    if code == APPROVAL_DECLINED.reason:
        return APPROVAL_DECLINED
    if code == DECLINED:
        return ledger_rejection_status(RejectReason.DECLINED)
    if code == AFTER_CUTOFF:
        return gateway_rejection_status(
            code, "The payment was rejected earlier, because its value date had closed."
        )
    return gateway_rejection_status(
        code, "The payment was rejected earlier, and its UETR cannot be used again."
    )
