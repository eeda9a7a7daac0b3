"""The contracts that move funds between accounts.

This is the hot path: a full block has about 2,000 payments. The checks run in this order: deadline,
asset and creditor, business day and queue, AML rules, balance. The deadline comes first so that a
late payment is always reported as expired. The AML rules precede the balance check so that the
receipt contains their findings even if funds are insufficient. Held payments are handled in
`tallystick.contracts.holds`, and limit rows in `tallystick.contracts.clearance`.
"""

from collections.abc import Sequence
from typing import Final

from tallystick.contracts import outcomes
from tallystick.contracts.aml.active_limits import NO_LIMITS
from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import RowFinding
from tallystick.contracts.aml.rolling_window import Window
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.clearance import (
    check_debit,
    debit_immediately,
    deliver_credit,
    pause_for_screening_hit,
    record_hold,
)
from tallystick.contracts.deadlines import is_past_settle_by
from tallystick.contracts.fraud_score import apply_fraud_score
from tallystick.contracts.holds import hold_for_review, hold_payment
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.queues.interbank import find_payment_stop_reason
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.expiry_windows import TOOK_ID
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Payment, Transfer

_SETTLED: Final = int(Status.SETTLED)


def transfer(working_set: WorkingSet, transaction: Transfer, debtor: Account) -> Decision:
    """Execute a `Transfer`: expire it if its settlement deadline has passed, otherwise call `pay`.

    A `Transfer` is never held, so its outcome is always final.
    """
    # Most payments have no settlement deadline (0).
    settle_by_ms = transaction.settle_by_ms
    if settle_by_ms and is_past_settle_by(settle_by_ms, working_set.time_ms):
        return outcomes.EXPIRED
    return pay(working_set, transaction, debtor)


def pay(working_set: WorkingSet, transaction: Transfer | Payment, debtor: Account) -> Decision:
    """Move the amount from the debtor to the creditor, or reject with the first check that fails.

    A `Payment` that fails an AML rule may be held for manual review instead. The result includes
    findings whenever the AML rules ran. From level 4 on, this function is a shortcut for payments
    that nothing stops, and passes the others to `_pay_under_controls`.
    """
    payer_id = transaction.account
    asset = transaction.asset
    amount_minor = transaction.amount_minor
    if working_set.assets[asset] is None:
        return outcomes.UNKNOWN_ASSET
    if transaction.creditor == payer_id:
        return outcomes.SAME_ACCOUNT
    creditor = working_set.accounts[transaction.creditor]
    if creditor is None:
        return outcomes.UNKNOWN_CREDITOR
    if working_set.level.binding_business_day and debtor.participant != creditor.participant:
        stopped_payers = working_set.queues.stopped_accounts_cache.get((debtor.participant, asset))
        if stopped_payers is None or payer_id in stopped_payers:
            stop_reason = find_payment_stop_reason(working_set, transaction)
            if stop_reason:
                return rejected_decision(stop_reason)

    hour = working_set.hour
    window = debtor.window(asset) or Window(hour, 0, 0)
    sent_minor = window.sent_minor(hour)
    has_controls = False
    if working_set.level.controls:
        # This cache has None for each account whose payments must be checked or counted.
        deferred_cache = working_set.controls.unchecked[asset]
        deferred_minor = deferred_cache[payer_id]
        if deferred_minor is None:
            deferred_minor = working_set.controls.deferred_minor(payer_id, asset)
            has_controls = True
        else:
            has_controls = deferred_cache[transaction.creditor] is None
        sent_minor += deferred_minor
    limits = working_set.rules.get((asset, debtor.tier), NO_LIMITS)
    findings, reason = working_set.evaluate_aml(limits, amount_minor, sent_minor)
    if limits.score is not None and type(transaction) is Payment:
        findings, reason = apply_fraud_score(
            working_set, transaction, limits.score, limits.people, findings, reason
        )
    balance_minor = debtor.balance(asset)
    if reason is not None or balance_minor < amount_minor:
        if working_set.level.controls:
            return _pay_under_controls(working_set, transaction, debtor)
        if reason is not None and type(transaction) is Payment:
            return hold_for_review(working_set, transaction, debtor, limits, findings, reason)
        return rejected_decision(reason or RejectReason.INSUFFICIENT_FUNDS, findings)
    row_findings: Sequence[RowFinding] = ()
    if has_controls:
        digest = working_set.used_ids[payer_id + transaction.id]
        payer_findings = working_set.controls.count_if_clear(
            payer_id, transaction.creditor, asset, amount_minor, digest
        )
        if payer_findings is None:
            return _pay_under_controls(working_set, transaction, debtor)
        row_findings = payer_findings

    debtor.set_balance(asset, balance_minor - amount_minor)
    debtor.set_window(asset, window.with_payment(hour, amount_minor))
    creditor.set_balance(asset, creditor.balance(asset) + amount_minor)
    working_set.changed_accounts[payer_id] = debtor
    working_set.changed_accounts[transaction.creditor] = creditor
    return Decision(_SETTLED, 0, findings, b"", TOOK_ID, row_findings)


def _pay_under_controls(
    working_set: WorkingSet, transaction: Transfer | Payment, debtor: Account
) -> Decision:
    """Execute a payment with the general checks of level 4 and later."""
    payer_id = transaction.account
    asset = transaction.asset
    amount_minor = transaction.amount_minor
    digest = working_set.used_ids[payer_id + transaction.id]
    may_hold = type(transaction) is Payment
    attempt = Attempt(amount_minor, 1, transaction.creditor, digest)
    clearance = check_debit(working_set, transaction, debtor, asset, attempt, may_hold)
    credit = Credit(payer_id, transaction.creditor, asset, amount_minor)
    reason = clearance.get_reject_reason(may_hold)
    if reason is not None:
        decision = rejected_decision(reason)
    elif clearance.action == HOLD and isinstance(transaction, Payment):
        decision = hold_payment(working_set, transaction, debtor)
        if decision.status == Status.HELD:
            record_hold(working_set, transaction, {asset: attempt}, (clearance,))
    elif working_set.controls.admit_credits((credit,), digest):
        debit_immediately(working_set, payer_id, debtor, asset, attempt)
        deliver_credit(working_set, credit)
        decision = outcomes.SETTLED
    else:
        decision = outcomes.DECLINED
    decision = Decision(
        decision.status,
        decision.reason,
        clearance.findings,
        b"",
        decision.flag,
        clearance.row_findings,
    )
    return pause_for_screening_hit(working_set, (clearance,), decision)
