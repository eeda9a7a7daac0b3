"""The lifecycle of held payments: creation, review and resolution.

A `Payment` that fails an AML rule is held, with its funds reserved, if the review limit (rule R02)
covers its amount. It is resolved when the payer's bank releases or denies it, the payer cancels it,
or its deadline passes. Its funds move after all of the block's transactions. A released payment
does not count towards the AML totals, because it was reviewed manually.

Reviewers are managed in `tallystick.contracts.reviewers`, and expiry windows are closed in
`tallystick.contracts.replay_protection`.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from tallystick.contracts import outcomes
from tallystick.contracts.aml.active_limits import Limits
from tallystick.contracts.aml.evaluation import apply_review_rule
from tallystick.contracts.authorization import meets_threshold
from tallystick.contracts.outcomes import Decision, held, rejected
from tallystick.contracts.reviewers import appointment_of, may_decide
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
    attested_key,
    waiting_key,
)
from tallystick.network.proofs.receipts import Cause, Finding, Status
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import broken, present
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Decide, Payment, Ruling
from tallystick.network.wire.transactions.codec import decode_canonical, encode

_HELD: Final = int(Status.HELD)
_ASKED: Final = RejectReason.A_PERSON_DECIDES


def hold_for_review(
    working: WorkingSet,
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
    findings, people_decide = apply_review_rule(limits, findings, payment.amount_minor)
    if not people_decide:
        return rejected(reason, findings)
    name, code, amount_minor = payment.account, payment.asset, payment.amount_minor
    balance_minor = debtor.balance(code)
    if balance_minor < amount_minor:
        return rejected(RejectReason.INSUFFICIENT_FUNDS, findings)
    if debtor.began - debtor.ended == bounds.WAITING_MAX:
        return rejected(RejectReason.TOO_MANY_WAITING, findings)
    debtor.set_balance(code, balance_minor - amount_minor)
    debtor.began += 1
    working.changed[name] = debtor
    digest = working.taken[name + payment.id]
    record = WaitingRecord(1, _HELD, _ASKED.number, amount_minor, encode(payment))
    working.written[waiting_key(debtor.participant, digest)] = WAITING_RECORD.encode(record)
    # Both payer and payee can read this reason, so it is generic. The rule that fired appears only
    # in the blinded findings, to avoid tipping off the customer.
    return held(_ASKED, findings)


def decide(working: WorkingSet, wish: Decide, sender: Account) -> Decision:
    """Release, deny or cancel a payment that was held in an earlier block.

    Under dual approval, the first release only records an approval. Rejects with the first that
    applies of NOT_PERMITTED, NOT_WAITING, PAYMENT_DIFFERS, OWN_PAYMENT and SECOND_PERSON. A sender
    who can neither review nor cancel the payment gets the same result whether or not it is held,
    because the sender could be the payee.
    """
    cancels, decides = wish.verdict == Ruling.CANCEL, may_decide(working, wish.account, sender)
    if not (cancels or decides):
        return outcomes.NOT_PERMITTED
    key = waiting_key(sender.participant, wish.payment)
    record = decode_record(WAITING_RECORD, working.record(key))
    if record is None or working.state.record(key) is None:
        return outcomes.NOT_WAITING
    payment = _payment_of(record)
    if payment.valid_until_ms < working.time_ms:
        return outcomes.NOT_WAITING
    if cancels and wish.account != payment.account:
        return outcomes.NOT_PERMITTED if decides else outcomes.NOT_WAITING
    if _money_of(wish) != _money_of(payment):
        return outcomes.PAYMENT_DIFFERS
    if cancels:
        _end(working, key, record, Cause.CANCELLED)
        return outcomes.SETTLED
    if wish.verdict == Ruling.DENY:
        _end(working, key, record, Cause.DENIED)
        return outcomes.SETTLED
    return _release_payment(working, key, record, payment, wish, sender)


def _money_of(said: Decide | Payment) -> tuple[bytes, str, int]:
    return said.creditor, said.asset, said.amount_minor


def _release_payment(
    working: WorkingSet,
    key: bytes,
    record: WaitingRecord,
    payment: Payment,
    wish: Decide,
    sender: Account,
) -> Decision:
    """Release a held payment, or record the first of two required approvals.

    A reviewer cannot approve twice, or approve a payment that they signed.
    """
    keys = tuple(witness.key for witness in wish.witnesses)
    signed = {witness.key for witness in payment.witnesses}
    if wish.account == payment.account or not signed.isdisjoint(keys):
        return outcomes.OWN_PAYMENT
    appointment = appointment_of(working, sender.participant)
    if appointment is not None and appointment.needs_two(payment.asset, payment.amount_minor):
        # The first approval is valid only while its sender is still a reviewer.
        first = next((each for each in record.let_go if _is_approval_valid(working, each)), None)
        if first is None:
            noted = replace(record, let_go=(FirstApproval(wish.account, keys),))
            working.written[key] = WAITING_RECORD.encode(noted)
            return outcomes.SETTLED
        if first.account == wish.account or not set(first.keys).isdisjoint(keys):
            return outcomes.SECOND_PERSON
    _end(working, key, record, Cause.RELEASED)
    return outcomes.SETTLED


def _is_approval_valid(working: WorkingSet, first: FirstApproval) -> bool:
    """Return whether the first approver is still a reviewer and its signing keys are still
    valid.
    """
    account = present(
        working.accounts[first.account], "the account that gave the first approval no longer exists"
    )
    signs = len(first.keys) == account.threshold and set(first.keys) <= set(account.keys)
    return signs and may_decide(working, first.account, account)


def _end(working: WorkingSet, key: bytes, record: WaitingRecord, cause: Cause) -> None:
    """Mark a held payment as resolved. `settle_resolved` moves its funds later."""
    working.written[key] = None
    working.ending.append(PendingResolution(TxDigest(key[-32:]), record, int(cause)))


def is_still_held(working: WorkingSet, entry: bytes) -> bool:
    """Return whether a payment is still held for manual review, given its replay protection
    entry.
    """
    return working.record(_key_of(working, entry)) is not None


def _key_of(working: WorkingSet, entry: bytes) -> bytes:
    payer = present(
        working.accounts[entry[:20]], "the payer's account of a held payment does not exist"
    )
    return waiting_key(payer.participant, entry[52:84])


def expire_entries(working: WorkingSet, entries: Iterable[bytes]) -> None:
    """Process transactions whose deadlines have passed: expire the payments that are still held for
    review, and delete expired attestations, such as fraud scores.

    `entries` are the transactions' entries in the expiry windows that are being closed.
    """
    for entry in entries:
        flag = entry[84:85]
        if flag == WAITS:
            key = _key_of(working, entry)
            record = decode_record(WAITING_RECORD, working.record(key))
            if record is not None:
                _end(working, key, record, Cause.LAPSED)
        elif flag == ATTESTS:
            key = attested_key(entry[:20], entry[20:52])
            said = decode_record(ATTESTED_RECORD, working.record(key))
            # After a long outage, the id can be reused before this window closes, so the record may
            # belong to a newer attestation.
            if said is not None and said.until_ms < working.time_ms:
                working.written[key] = None


def settle_resolved(working: WorkingSet) -> list[ResolvedPayment]:
    """Move the funds of all resolved held payments, in resolution order, and return their
    outcomes.
    """
    ended = []
    for ending in working.ending:
        payment = _payment_of(ending.record)
        code, held_minor = payment.asset, ending.record.held_minor
        payer = present(
            working.accounts[payment.account],
            "the payer's account of a held payment does not exist",
        )
        status, reason = _ENDS[ending.cause]
        payer.ended += 1
        working.changed[payment.account] = payer
        name, paid = payment.account, payer
        if status == Status.SETTLED:
            if meets_threshold(payer, payment.witnesses):
                name = payment.creditor
                paid = present(
                    working.accounts[name], "the payee's account of a held payment does not exist"
                )
            else:
                status, reason = Status.REJECTED, RejectReason.KEYS_REPLACED
        paid.set_balance(code, paid.balance(code) + held_minor)
        working.changed[name] = paid
        number = 0 if reason is None else reason.number
        raw = ending.record.payment
        ended.append(
            ResolvedPayment(ending.digest, raw, payment, int(status), number, ending.cause)
        )
    return ended


_ENDS: Final[dict[int, tuple[Status, RejectReason | None]]] = {
    Cause.RELEASED: (Status.SETTLED, None),
    Cause.DENIED: (Status.REJECTED, RejectReason.DENIED),
    Cause.CANCELLED: (Status.REJECTED, RejectReason.CANCELLED),
    Cause.LAPSED: (Status.EXPIRED, RejectReason.NOBODY_DECIDED),
}


def _payment_of(record: WaitingRecord) -> Payment:
    payment = decode_canonical(record.payment)
    return (
        payment
        if isinstance(payment, Payment)
        else broken("a held payment record contains another transaction type")
    )
