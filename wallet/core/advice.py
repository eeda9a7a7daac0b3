"""What to do about an outcome that did not settle, given its reason and its transaction."""

from collections.abc import Mapping
from typing import Final

from tallystick.network.proofs.payment_refs import decode_refund_reference, get_payment_reference
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Change,
    ChangeBank,
    ChangePolicy,
    Decide,
    Instruction,
    Payment,
    Redeem,
    Resolve,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.wallet.errors import HINTS

BANK_ADVICE: Final[Mapping[RejectReason, str]] = {
    RejectReason.BANK_EXISTS: "Ask the applicant for a new descriptor with an unused id.",
    RejectReason.BANK_NAME_USED: "Ask the applicant for a new descriptor with another name.",
    RejectReason.TOO_MANY_BANKS: "No more banks can be admitted. Former banks count too.",
    **dict.fromkeys(
        (
            RejectReason.BANK_SUSPENDED,
            RejectReason.BANK_LEAVING,
            RejectReason.BANK_LEFT,
            RejectReason.BANK_NOT_SUSPENDED,
        ),
        "`tallystick bank list` shows each bank's status. Only the governor can change it.",
    ),
    RejectReason.BANK_NOT_LEAVING: "A departure starts with `tallystick bank leave BANK`.",
    RejectReason.GOVERNORS_BANK: "Assign the governor role to an account at another bank with "
    "`tallystick change`.",
    RejectReason.BANK_HOLDS_FUNDS: "The bank and its customers must pay out all funds and end "
    "their pending payments. A suspended bank must be reinstated first.",
    RejectReason.ACCOUNTS_UNCHECKED: "Send the change again in a minute, with a new id.",
    RejectReason.BANK_HAS_VALIDATOR: "Run `tallystick members change --leaving ID`.",
    RejectReason.BANK_HAS_ROLE: "Assign the role to another bank's account with `tallystick "
    "change`.",
    RejectReason.BANK_ISSUES_ASSET: "Run `tallystick bank change-asset CODE --issuer BANK`.",
    RejectReason.NO_PROPOSAL: "`tallystick bank recovery show` lists the open proposals. The keys "
    "and the threshold must match.",
    RejectReason.RECOVERY_TOO_EARLY: "`tallystick bank recovery show` gives the earliest time. "
    "Send the change again then, with a new id.",
    RejectReason.RECOVERY_OBJECTED: "Contact the bank. If its keys were stolen, suspend it and ask "
    "its endorser to run `tallystick bank recovery endorse`.",
    RejectReason.ENDORSER_NOT_INDEPENDENT: "The bank must appoint an account at a third bank with "
    "`tallystick bank recovery appoint-endorser`.",
    RejectReason.CAP_BELOW_SUPPLY: "Choose a higher cap, or ask the issuer to redeem units first. "
    "`tallystick record show asset/CODE` gives the supply.",
}
"""The next step for each reason that concerns a bank's status, its root keys or an asset's cap."""
_ENDORSEMENT_ADVICE: Final[Mapping[tuple[int, RejectReason], str]] = {
    (BankAction.ENDORSE_KEYS, RejectReason.NOT_PERMITTED): "Only the account that the bank "
    "appointed can endorse. `tallystick bank show BANK` names it.",
    (BankAction.APPOINT_ENDORSER, RejectReason.UNKNOWN_HOLDER): "Check the endorser's account.",
}
_ADVICE_BY_REASON: Final[Mapping[RejectReason, str]] = {
    **BANK_ADVICE,
    RejectReason.AWAITING_CAPTURE: "The payee has not been paid yet. Do not pay again.",
    RejectReason.AWAITING_COUNTERPARTY: "Send the deal's terms to the counterparty. You can cancel "
    "your side until they commit.",
    RejectReason.ALREADY_CAPTURED: "To collect more, request a new payment. To give money back, "
    "refund the captured payment.",
    RejectReason.CAPTURE_TOO_LARGE: "The authorization is still open. Capture at most its amount.",
    RejectReason.AUTHORIZATION_EXPIRED: "The reserved funds return to the payer. Ask the payer to "
    "authorize a new payment.",
    RejectReason.VOIDED: "A voided authorization cannot be captured. Ask the payer to authorize a "
    "new payment.",
    RejectReason.NOT_CANCELLABLE: "Ask the payee to void the authorization, or wait until it "
    "expires.",
    RejectReason.NOT_PENDING: "The payment has already ended, or this account may not act on it. "
    "Look up its outcome.",
    RejectReason.TERMS_DIFFER: "Nothing was reserved. `tallystick deal status` and "
    "`wallet.deal_status` list the differences. Commit the counterparty's terms, or ask them to "
    "cancel theirs.",
    RejectReason.ALREADY_COMMITTED: "To change the terms, cancel your side first.",
    RejectReason.DEAL_SETTLED: "A deal settles only once. Give a new deal a new name.",
    RejectReason.UNMATCHED: "Agree on a new deadline with the counterparty, and commit again.",
    RejectReason.REVOKED: "To make the payment after all, send it again with a new id.",
    RejectReason.NOT_FUNDED: "Add funds, then send the payment again with a new id.",
    RejectReason.UNSETTLED_AT_CLOSE: "Send the payment again on the next business day, with a new "
    "id.",
    RejectReason.BLOCKED_BY_QUEUE: "Try again, with a new id if you passed one, after the queued "
    "payment has settled or been cancelled.",
    RejectReason.QUEUE_FULL: "`tallystick queue show` and `wallet.queue` list the queued payments.",
    **dict.fromkeys(
        (
            RejectReason.AFTER_CUSTOMER_CUTOFF,
            RejectReason.AFTER_INTERBANK_CUTOFF,
            RejectReason.BUSINESS_DAY_CLOSED,
        ),
        "`tallystick calendar show` and `wallet.calendar` list the business days. With a new id and "
        "an earliest time in the next one, you can send the payment now.",
    ),
}
STILL_QUEUED: Final = (
    "The payment is not final, and the payee has not been paid. Do not pay again. Wait for it with "
    "`tallystick queue wait` or `wallet.wait_for_outcome`."
)
WITHDRAWN_REASONS: Final = (RejectReason.VOIDED, RejectReason.CANCELLED)
"""The reasons with which the payee or the payer ends a pending payment on purpose."""
_REQUEST_WITHDRAWN: Final = (
    "Nothing was paid, and the reserved funds have returned. To pay this request after all, pass "
    "`again=True` or --again."
)
_DECLINED_CAPTURE: Final = (
    "The authorization is still open, but the payer cannot pay or the payee cannot receive at "
    "present. Contact your bank. You can capture again until the authorization expires. If you "
    "passed an id, use a new one."
)
_DECLINED_DECISION: Final = (
    "The payment is still held, and cannot be released or cancelled at present. Do not pay again. "
    "The payer's bank can look it up in the web interface."
)
"""For a paused hold. The payer reads it too, so it must not mention the sanctions hit."""
_DECLINED_DEAL: Final = (
    "No leg settled, because one of the accounts cannot pay or receive at present. The ledger does "
    "not say which. Contact your bank and the counterparty, then commit again before the deadline."
)
_DECLINED_SPLIT: Final = (
    "No leg settled, because the payer cannot pay or one of the payees cannot receive at present. "
    "Contact your bank."
)
_OUTSIDE_BUSINESS_DAY: Final = (
    "The business day is closed for payments from a bank's own account to another bank. "
    "`tallystick calendar show` and `wallet.calendar` list the business days. Pay again with a new "
    "id after the opening."
)
_DECLINED_FINAL: Final = "The id is used up. Contact your bank before you send the payment again."
"""For a payment that allowed manual review, or cannot allow it."""
_REFUND_ADVICE: Final[Mapping[RejectReason, str]] = {
    RejectReason.DECLINED: "Nothing was refunded. Repeat the refund to make a new attempt, with "
    "`allow_hold` or --allow-hold to allow manual review. If it is still declined, contact your bank.",
    RejectReason.LIMIT_EXCEEDED: "Nothing was refunded. `tallystick account limits` shows what can "
    "still be sent. Repeat the refund later, or refund a part.",
    RejectReason.CANCELLED: "Nothing was refunded. To refund after all, use a new idempotency key.",
}
_STALE_ROLE: Final = (
    "This also happens if the new holder has other keys than [[role]] "
    "names, or if it names none and the holder's bank has recently replaced them. Check them with "
    "the holder, then correct or add `keys` and `threshold`."
)
_TOO_MANY_SETTLEMENT_ACCOUNTS: Final = (
    "The bank has replaced its settlement account 64 times within 7 days. Wait, and try again."
)


def get_advice(reason: RejectReason, transaction: Transaction | None) -> str:
    """Return the advice for an outcome, or an empty string if the reason speaks for itself."""
    if (
        reason in _REFUND_ADVICE
        and transaction is not None
        and decode_refund_reference(get_payment_reference(transaction))
    ):
        return _REFUND_ADVICE[reason]
    if reason in WITHDRAWN_REASONS and _is_request_payment(transaction):
        return _REQUEST_WITHDRAWN
    if reason is RejectReason.DECLINED:
        if isinstance(transaction, Resolve) and transaction.action == ResolveAction.CAPTURE:
            return _DECLINED_CAPTURE
        if isinstance(transaction, Decide | Resolve):
            return _DECLINED_DECISION
        if isinstance(transaction, Instruction) and len(transaction.legs) > 1:
            return _DECLINED_SPLIT if transaction.counterparty is None else _DECLINED_DEAL
        can_reserve_funds = isinstance(transaction, Instruction) and (
            transaction.is_authorization or transaction.options & InstructionOption.MAY_HOLD
        )
        if isinstance(transaction, Payment) or can_reserve_funds:
            return _DECLINED_FINAL
    if reason is RejectReason.NOT_PERMITTED and isinstance(transaction, Transfer | Payment):
        return _OUTSIDE_BUSINESS_DAY
    if isinstance(transaction, ChangeBank) and (transaction.action, reason) in _ENDORSEMENT_ADVICE:
        return _ENDORSEMENT_ADVICE[transaction.action, reason]
    if isinstance(transaction, Change | ChangePolicy) and transaction.roles:
        is_for_bank = isinstance(transaction, ChangePolicy) and transaction.for_bank
        if reason is RejectReason.STALE and not is_for_bank:
            return _STALE_ROLE
        if reason is RejectReason.TOO_MANY_ACCOUNTS:
            return _TOO_MANY_SETTLEMENT_ACCOUNTS
    if reason is RejectReason.NOT_ISSUER and isinstance(transaction, Redeem):
        return "Only the issuer can redeem. Pay the units to the issuer's account first."
    return _ADVICE_BY_REASON.get(reason) or HINTS.get(reason, "")


def _is_request_payment(transaction: Transaction | None) -> bool:
    if transaction is None or transaction.counterparty is not None:
        return False
    return transaction.can_be_pending and bool(get_payment_reference(transaction))
