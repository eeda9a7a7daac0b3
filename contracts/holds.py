"""The lifecycle of held payments: creation, review and resolution.

A `Payment` is held, with its funds reserved, if a limit row or restriction asks for review, or if
it fails rule R01 or R04 and the review limit (R02) covers its amount. It is resolved when the
payer's bank releases or denies it, the payer cancels it, or its deadline passes. Its funds move
after all of the block's transactions. `tallystick.contracts.hold_terms` decides which limits it
counts towards.

Reviewers are managed in `tallystick.contracts.reviewers`, and expiry windows are closed in
`tallystick.contracts.replay_protection`.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from tallystick.common.errors import fail_invariant, require_present
from tallystick.contracts import outcomes
from tallystick.contracts.aml.active_limits import Limits
from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.aml.evaluation import apply_review_rule
from tallystick.contracts.clearance import deliver_credit, is_debit_stopped
from tallystick.contracts.endings import close_pending_payment, get_hold_counters
from tallystick.contracts.expiry_index import schedule_expiry, unschedule_expiry
from tallystick.contracts.hold_terms import read_hold_terms
from tallystick.contracts.limit_release import build_limit_usage, release_usage
from tallystick.contracts.outcomes import (
    Decision,
    held_decision,
    interim_decision,
    rejected_decision,
)
from tallystick.contracts.pauses import is_paused
from tallystick.contracts.queues.interbank import find_pending_stop_reason
from tallystick.contracts.restrictions import may_recall
from tallystick.contracts.reviewers import approve_release, can_review
from tallystick.contracts.roles import may_reserve
from tallystick.contracts.signing_limits import is_authorized
from tallystick.contracts.state import (
    Account,
    PendingResolution,
    ResolvedPayment,
    WorkingSet,
    decode_record,
)
from tallystick.network.proofs.expiry_windows import ATTESTS, WAITS
from tallystick.network.proofs.hold_records import (
    ATTESTED_RECORD,
    WAITING_RECORD,
    FirstApproval,
    WaitingRecord,
    WaitingRecord2,
    attestation_key,
    held_payment_key,
    select_held_payment_codec,
)
from tallystick.network.proofs.pending_records import PendingState, parse_bank_from_key
from tallystick.network.proofs.receipts import Cause, Finding, Status
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Decide, Payment, Resolve, Ruling
from tallystick.network.wire.transactions.codec import decode_canonical, encode

_HELD: Final = int(Status.HELD)
_REVIEW_REASON: Final = RejectReason.A_PERSON_DECIDES


def hold_for_review(
    working_set: WorkingSet,
    payment: Payment,
    debtor: Account,
    limits: Limits,
    findings: tuple[Finding, ...],
    reason: RejectReason,
) -> Decision:
    """Hold a payment that failed an AML rule for manual review, and reserve its funds.

    Rejects with `reason` if the payment is not eligible for review. Can also reject with
    INSUFFICIENT_FUNDS or TOO_MANY_WAITING.
    """
    findings, needs_review = apply_review_rule(limits, findings, payment.amount_minor)
    if not needs_review:
        return rejected_decision(reason, findings)
    if debtor.balance(payment.asset) < payment.amount_minor:
        return rejected_decision(RejectReason.INSUFFICIENT_FUNDS, findings)
    return replace(hold_payment(working_set, payment, debtor), findings=findings)


def hold_payment(working_set: WorkingSet, payment: Payment, debtor: Account) -> Decision:
    """Hold a funded payment and reserve its funds, or reject it with TOO_MANY_WAITING."""
    payer_id = payment.account
    asset_code = payment.asset
    amount_minor = payment.amount_minor
    if not may_reserve(working_set, payer_id, debtor):
        return rejected_decision(RejectReason.TOO_MANY_WAITING)
    working_set.add_balance(payer_id, asset_code, -amount_minor)
    debtor.began += 1
    digest = working_set.used_ids[payer_id + payment.id]
    key = held_payment_key(debtor.participant, digest)
    # Both payer and payee can read this reason, so it is generic. The rule that fired appears only
    # in the blinded findings, to avoid tipping off the customer.
    fields = _HELD, _REVIEW_REASON.number, amount_minor, encode(payment)
    if not working_set.level.controls:
        working_set.written_records[key] = WAITING_RECORD.encode(WaitingRecord(1, *fields))
        return held_decision(_REVIEW_REASON, ())
    working_set.controls.reserve(payer_id, asset_code, amount_minor)
    usage = build_limit_usage(working_set, payer_id, [asset_code])
    expiry_position = schedule_expiry(
        working_set, payment.valid_until_ms, key, debtor.participant, usage
    )
    record = WaitingRecord2(2, *fields, (), expiry_position)
    working_set.written_records[key] = WAITING_RECORD.encode(record)
    return interim_decision(Status.HELD, _REVIEW_REASON)


def read_held_record(working_set: WorkingSet, key: bytes) -> WaitingRecord | None:
    """Return the record of a held `Payment`, or None if there is none under `key`."""
    value = working_set.record(key)
    return None if value is None else decode_record(select_held_payment_codec(value), value)


def decide_held_payment(working_set: WorkingSet, transaction: Decide, sender: Account) -> Decision:
    """Release, deny or cancel a payment that was held in an earlier block.

    From level 4, the payer can also cancel an overdue payment, which expires it immediately.

    Under dual approval, the first release only records an approval. Rejects with the first that
    applies of NOT_PERMITTED, NOT_WAITING, PAYMENT_DIFFERS, DECLINED (it is paused), OWN_PAYMENT
    and SECOND_PERSON. A sender who can neither review nor cancel the payment gets the same result
    whether or not it is held, because the sender could be the payee.
    """
    is_cancellation = transaction.verdict == Ruling.CANCEL
    is_reviewer = can_review(working_set, transaction.account, sender)
    if not (is_cancellation or is_reviewer):
        return outcomes.NOT_PERMITTED
    key = held_payment_key(sender.participant, transaction.payment)
    record = read_held_record(working_set, key)
    if record is None or working_set.state.record(key) is None:
        return outcomes.NOT_WAITING
    payment = decode_held_payment(record)
    is_overdue = payment.valid_until_ms < working_set.time_ms
    is_payer = transaction.account == payment.account
    may_reclaim_funds = working_set.level.controls and is_cancellation and is_payer
    if is_overdue and not may_reclaim_funds:
        return outcomes.NOT_WAITING
    if is_cancellation and not is_payer:
        return outcomes.NOT_PERMITTED if is_reviewer else outcomes.NOT_WAITING
    if _get_payment_terms(transaction) != _get_payment_terms(payment):
        return outcomes.PAYMENT_DIFFERS
    may_end_paused = is_overdue or transaction.verdict == Ruling.DENY
    if not may_end_paused and is_paused(working_set, payment.account, transaction.payment):
        return outcomes.DECLINED

    if is_cancellation:
        cause = Cause.LAPSED if is_overdue else Cause.CANCELLED
        resolve_held_payment(working_set, key, record, cause)
        return outcomes.SETTLED
    if transaction.verdict == Ruling.DENY:
        resolve_held_payment(working_set, key, record, Cause.DENIED)
        return outcomes.SETTLED
    amounts = [(payment.asset, payment.amount_minor)]
    result = approve_release(working_set, transaction, sender, payment, amounts, record.let_go)
    if isinstance(result, FirstApproval):
        working_set.written_records[key] = WAITING_RECORD.encode(replace(record, let_go=(result,)))
    elif result is None:
        if stop_reason := find_pending_stop_reason(working_set, payment):
            return rejected_decision(stop_reason)
        resolve_held_payment(working_set, key, record, Cause.RELEASED)
    return result if isinstance(result, Decision) else outcomes.SETTLED


def recall_held_payment(working_set: WorkingSet, denial: Resolve, payer: Account) -> Decision:
    """Deny a held `Payment` for the freeze authority, so that its funds can be seized.

    The authority sends a `Resolve`, because a `Decide` names only payments of the sender's bank.
    Rejects with NOT_PENDING, also if the sender may not do this, or PAYMENT_DIFFERS.
    """
    key = held_payment_key(payer.participant, denial.payment)
    record = read_held_record(working_set, key) if working_set.level.binding_orders else None
    if record is None or working_set.state.record(key) is None:
        return rejected_decision(RejectReason.NOT_PENDING)
    payment = decode_held_payment(record)
    if (payment.account, payment.id) != (denial.payer, denial.payment_id):
        return rejected_decision(RejectReason.NOT_PENDING)
    if not may_recall(working_set, denial.account, denial.payer, (payment.asset,)):
        return rejected_decision(RejectReason.NOT_PENDING)
    if (denial.asset, denial.amount_minor) != (payment.asset, payment.amount_minor):
        return outcomes.PAYMENT_DIFFERS
    is_overdue = payment.valid_until_ms < working_set.time_ms
    resolve_held_payment(working_set, key, record, Cause.LAPSED if is_overdue else Cause.DENIED)
    return outcomes.SETTLED


def _get_payment_terms(transaction: Decide | Payment) -> tuple[bytes, str, int]:
    return transaction.creditor, transaction.asset, transaction.amount_minor


def resolve_held_payment(
    working_set: WorkingSet, key: bytes, record: WaitingRecord, cause: Cause
) -> None:
    """Mark a held payment as resolved. `move_funds` moves its funds later."""
    digest = TxDigest(key[-32:])  # the key ends with the payment's digest
    if working_set.level.guards_pending:  # a late result can release it in its own block
        working_set.delete(key)
    else:
        working_set.written_records[key] = None
    usage = None
    if isinstance(record, WaitingRecord2):
        usage = unschedule_expiry(working_set, record.due, parse_bank_from_key(key))
    payment = decode_held_payment(record)
    settles = cause == Cause.RELEASED
    counted = None
    if settles and usage is not None and working_set.level.guards_pending:
        counted = usage, *get_hold_counters(read_hold_terms(working_set, payment.account, digest))
    is_blocked = close_pending_payment(
        working_set,
        payment.account,
        digest,
        PendingState.REVIEW,
        None if settles else usage,
        payment.totals_by_asset(),
        settles=settles,
    )
    resolution = PendingResolution(digest, record, int(cause), is_blocked, counted)
    working_set.ended_payments.append(resolution)


def expire_held_payment(working_set: WorkingSet, key: bytes) -> None:
    """Expire the held payment that the expiry index lists under `key`."""
    resolve_held_payment(
        working_set,
        key,
        require_present(read_held_record(working_set, key), "a due record is missing"),
        Cause.LAPSED,
    )


def is_still_held(working_set: WorkingSet, entry: bytes) -> bool:
    """Return whether a payment is still held for manual review, given its replay protection
    entry.
    """
    return working_set.record(_held_key_for_entry(working_set, entry)) is not None


def _held_key_for_entry(working_set: WorkingSet, entry: bytes) -> bytes:
    payer = require_present(
        working_set.accounts[entry[:20]], "the payer's account of a held payment does not exist"
    )
    return held_payment_key(payer.participant, entry[52:84])


def expire_entries(working_set: WorkingSet, entries: Iterable[bytes]) -> None:
    """Process transactions whose deadlines have passed: expire the payments that are still held for
    review, and delete expired attestations, such as fraud scores.

    `entries` are the transactions' entries in the expiry windows that are being closed.
    """
    # An entry has the account (20 bytes), the transaction id (32), the digest (32) and a flag.
    for entry in entries:
        flag = entry[84:85]
        if flag == WAITS:
            key = _held_key_for_entry(working_set, entry)
            record = read_held_record(working_set, key)
            if record is not None:
                resolve_held_payment(working_set, key, record, Cause.LAPSED)
        elif flag == ATTESTS:
            account_id, tx_id = entry[:20], entry[20:52]
            key = attestation_key(account_id, tx_id)
            attestation = decode_record(ATTESTED_RECORD, working_set.record(key))
            # After a long outage, the id can be reused before this window closes, so the record may
            # belong to a newer attestation.
            if attestation is not None and attestation.until_ms < working_set.time_ms:
                working_set.written_records[key] = None


def move_funds(working_set: WorkingSet, resolution: PendingResolution) -> ResolvedPayment:
    """Pay a released payment or return its funds, and return its outcome."""
    payment = decode_held_payment(resolution.record)
    asset = payment.asset
    held_minor = resolution.record.held_minor
    payer = require_present(
        working_set.accounts[payment.account],
        "the payer's account of a held payment does not exist",
    )
    status, reason = _OUTCOME_BY_CAUSE[resolution.cause]
    if status == Status.SETTLED:
        reason = _find_release_error(working_set, payment, payer, resolution.digest)
        if reason is not None:
            status = Status.REJECTED
            if resolution.counted is not None:
                usage, flow, assets = resolution.counted
                unpaid = [(asset, held_minor)]
                release_usage(working_set, payment.account, usage, unpaid, flow, assets)
    payer.ended += 1
    working_set.changed_accounts[payment.account] = payer
    if isinstance(resolution.record, WaitingRecord2):
        working_set.controls.reserve(payment.account, asset, -held_minor)
    recipient_id = payment.creditor if reason is None else payment.account
    if reason is None and working_set.level.controls:
        deliver_credit(working_set, Credit(payment.account, recipient_id, asset, held_minor))
    else:
        working_set.add_balance(recipient_id, asset, held_minor)
    reason_number = 0 if reason is None else reason.number
    moved_amounts = (held_minor,) if reason is None else ()
    raw_tx = resolution.record.payment
    return ResolvedPayment(
        resolution.digest,
        raw_tx,
        payment,
        int(status),
        reason_number,
        resolution.cause,
        moved_amounts,
    )


def _find_release_error(
    working_set: WorkingSet, payment: Payment, payer: Account, digest: bytes
) -> RejectReason | None:
    """Return why a released payment cannot settle after all, or None if it can."""
    if not is_authorized(working_set, payment, payer):
        return RejectReason.KEYS_REPLACED
    if not working_set.level.controls:
        return None
    if is_debit_stopped(working_set, payment.account, payment.asset, payer.balance(payment.asset)):
        return RejectReason.DECLINED
    credit = Credit(payment.account, payment.creditor, payment.asset, payment.amount_minor)
    if not working_set.controls.admit_credits([credit], digest):
        return RejectReason.DECLINED
    return None


_OUTCOME_BY_CAUSE: Final[dict[int, tuple[Status, RejectReason | None]]] = {
    Cause.RELEASED: (Status.SETTLED, None),
    Cause.DENIED: (Status.REJECTED, RejectReason.DENIED),
    Cause.CANCELLED: (Status.REJECTED, RejectReason.CANCELLED),
    Cause.LAPSED: (Status.EXPIRED, RejectReason.NOBODY_DECIDED),
}


def decode_held_payment(record: WaitingRecord) -> Payment:
    payment = decode_canonical(record.payment)
    return (
        payment
        if isinstance(payment, Payment)
        else fail_invariant("a held payment record contains another transaction type")
    )
