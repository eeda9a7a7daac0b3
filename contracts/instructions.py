"""The contract for instructions: splits, authorizations and the sides of a deal.

The checks run in the order of a plain payment: deadline, assets and accounts, the payer's controls
for the total in each asset, funds, and the payees' controls when money moves.
`tallystick.contracts.deals` matches deals, and `tallystick.contracts.resolutions` ends what is
pending.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from tallystick.contracts import deals, outcomes, pending
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.clearance import Clearance, clear_debit, debit_now, deliver
from tallystick.contracts.deadlines import settle_by_passed
from tallystick.contracts.outcomes import Decision, interim, rejected
from tallystick.contracts.queues import admission, interbank
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.aml_findings import FINDINGS_MAX
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction
from tallystick.network.wire.transactions.instructions import InstructionOption


def instruct(working: WorkingSet, wish: Instruction, debtor: Account) -> Decision:
    """Settle an instruction, make it pending, or reject it without moving anything."""
    if settle_by_passed(wish.settle_by_ms, working.time_ms):
        return outcomes.EXPIRED
    is_timed = wish.options & ~InstructionOption.MAY_HOLD.value
    if is_timed and not working.level.queues:
        return rejected(RejectReason.QUEUES_NOT_ENABLED)
    fault = _party_fault(working, wish)
    if fault is None and is_timed:
        fault = admission.timing_fault(working, wish)
    if fault is None:
        fault = interbank.find_entry_stop_reason(working, wish)
    if fault is None and wish.counterparty is not None:
        fault = deals.commit_fault(working, wish)
    if fault is not None:
        return rejected(fault)
    attempts, may_hold = attempts_of(working, wish), bool(wish.options & InstructionOption.MAY_HOLD)
    cleared = _combined(
        [clear_debit(working, wish, debtor, *each, may_hold) for each in attempts.items()]
    )
    waits_for = None
    if wish.options & InstructionOption.MAY_QUEUE.value and cleared.refusal is None:
        waits_for = admission.reason_to_queue(working, wish, debtor, cleared.funded)
    if waits_for is not None and cleared.action >= HOLD:
        # A payment cannot wait for a review and in the queue.
        made = outcomes.DECLINED
    elif waits_for is not None:
        made = admission.enqueue(working, wish, debtor, attempts[wish.legs[0].asset], waits_for)
    elif reason := cleared.reason(may_hold):
        made = rejected(reason)
    else:
        made = _proceed(working, wish, debtor, attempts, cleared.action)
    return replace(made, findings=cleared.findings, row_findings=cleared.row_findings)


def _party_fault(working: WorkingSet, wish: Instruction) -> RejectReason | None:
    for leg in wish.legs:
        if working.assets[leg.asset] is None:
            return RejectReason.UNKNOWN_ASSET
        if leg.debtor == leg.creditor:
            return RejectReason.SAME_ACCOUNT
        if working.accounts[leg.creditor] is None or working.accounts[leg.debtor] is None:
            return RejectReason.UNKNOWN_CREDITOR
    if wish.is_authorization and working.accounts[wish.capturer] is None:
        return RejectReason.UNKNOWN_CREDITOR
    return None


def attempts_of(working: WorkingSet, wish: Instruction) -> dict[str, Attempt]:
    """Return what the sender pays in each asset, as its limit rows see it."""
    digest, legs, attempts = working.taken[wish.account + wish.id], wish.own_legs, {}
    for asset, total_minor in wish.totals().items():
        payees = [leg.creditor for leg in legs if leg.asset == asset]
        attempts[asset] = Attempt(total_minor, len(payees), payees[0], digest)
    return attempts


def _combined(parts: list[Clearance]) -> Clearance:
    """Combine the results for several assets. If there are too many findings, keep the severe."""
    findings = tuple(each for part in parts for each in part.findings)
    rows = [each for part in parts for each in part.row_findings]
    if len(findings) + len(rows) > FINDINGS_MAX:
        rows = sorted(rows, key=lambda each: -each[2])[: FINDINGS_MAX - len(findings)]
    refusal = next((part.refusal for part in parts if part.refusal is not None), None)
    funded, action = all(part.funded for part in parts), max(part.action for part in parts)
    return Clearance(findings, rows, refusal, funded, action)


def _proceed(
    working: WorkingSet,
    wish: Instruction,
    debtor: Account,
    attempts: Mapping[str, Attempt],
    action: int,
) -> Decision:
    """Hold, reserve or settle an instruction that has passed the payer's checks."""
    if action == HOLD:
        return _reserve(working, wish, debtor, attempts, PendingState.REVIEW)
    if wish.is_authorization:
        return _reserve(working, wish, debtor, attempts, PendingState.CAPTURE)
    is_deal = wish.counterparty is not None
    first = deals.first_side(working, wish) if is_deal else None
    if is_deal and first is None:
        return _reserve(working, wish, debtor, attempts, PendingState.COUNTERPARTY)
    if first is not None:
        if reason := interbank.find_pending_stop_reason(working, first.instruction):
            return rejected(reason)
        if pending.is_stopped(working, first, first.instruction.own_amounts):
            return outcomes.DECLINED
    digest = working.taken[wish.account + wish.id]
    if not working.controls.admit(pending.credits_of(wish.legs), digest):
        return outcomes.DECLINED
    for asset, attempt in attempts.items():
        debit_now(working, wish.account, debtor, asset, attempt)
    for credit in pending.credits_of(wish.own_legs):
        deliver(working, credit)
    if first is not None:
        deals.settle_first_side(working, first)
    return outcomes.SETTLED


_REASONS = {
    PendingState.REVIEW: RejectReason.A_PERSON_DECIDES,
    PendingState.CAPTURE: RejectReason.AWAITING_CAPTURE,
    PendingState.COUNTERPARTY: RejectReason.AWAITING_COUNTERPARTY,
}


def _reserve(
    working: WorkingSet,
    wish: Instruction,
    debtor: Account,
    attempts: Mapping[str, Attempt],
    state: PendingState,
) -> Decision:
    if not working.may_reserve(wish.account, debtor):
        return rejected(RejectReason.TOO_MANY_WAITING)
    for asset, attempt in attempts.items():
        profile = working.controls.full_profile(wish.account, asset)
        (profile.count_held if state is PendingState.REVIEW else profile.count_deferred)(attempt)
    pending.begin(working, wish, debtor, state, _REASONS[state])
    if state is PendingState.COUNTERPARTY:
        deals.open_deal(working, wish)
    return interim(Status.HELD, _REASONS[state])
