"""Decides whether a debit may go ahead under the payer's AML rules, limit rows and restrictions.

From level 4, every kind of payment passes through here. The reason for a rejection is the first
that applies:

1. the reason of rule R01 or R04, as at earlier levels;
2. LIMIT_EXCEEDED, for a row that the customer may know;
3. INSUFFICIENT_FUNDS;
4. DECLINED, for everything confidential: a hidden row, a restriction, a screening hit, or a review
   that the payment cannot wait for.

The payee's rows come last and also give DECLINED (`Controls.admit_credits`). The funds check
precedes all of these, so a payer cannot tell the two sides apart by sending more than the balance.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from tallystick.contracts.aml.active_limits import NO_LIMITS
from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.aml.evaluation import apply_review_rule
from tallystick.contracts.aml.measures import RESTRICTION_RULE, Source
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import MISSING, STOPS_DEBITS, Profile, RowFinding
from tallystick.contracts.aml.rolling_window import Window
from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REJECT, REPORT
from tallystick.contracts.attestations import is_possible_match
from tallystick.contracts.fraud_score import apply_fraud_score
from tallystick.contracts.hold_terms import UNCOUNTED, count_hold, derive_hold_terms
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.pauses import pause_new_hold
from tallystick.contracts.restrictions import block_screening_hit
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.aml_findings import Unit
from tallystick.network.proofs.receipts import Finding, Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Payment, Transfer
from tallystick.network.wire.transactions.controls import RestrictionFlag

_OUTCOME: Final = 2
_OBSERVED: Final = 5
"""Indexes in a `RowFinding`."""


class PossibleMatch(Struct, gc=False):
    """An unconfirmed screening hit on a payment that can wait, in one asset."""

    findings: list[RowFinding]
    """The findings of the screening rows. They say REJECT unless the payment is held."""
    profile: Profile
    attempt: Attempt
    free_minor: int
    is_only_obstacle: bool
    """Whether the payment would otherwise settle."""


class Clearance(Struct, gc=False):
    """The result of the payer's checks in one asset."""

    findings: tuple[Finding, ...]
    row_findings: Sequence[RowFinding] = ()
    refusal: RejectReason | None = None
    """A reason from step 1 or 2."""
    funded: bool = True
    action: int = ALLOW
    """HOLD if the payment needs manual review, and REJECT if a confidential control stops it."""
    possible_match: PossibleMatch | None = None
    """If set, the caller must pass its decision to `pause_for_screening_hit`."""

    def get_reject_reason(self, may_hold: bool) -> RejectReason | None:
        """Return the reason to reject the payment, or None if it can proceed or be held."""
        if self.refusal is not None:
            return self.refusal
        if not self.funded:
            return RejectReason.INSUFFICIENT_FUNDS
        return RejectReason.DECLINED if self.action >= (REJECT if may_hold else HOLD) else None


def check_debit(
    working_set: WorkingSet,
    payment: Transfer | Payment | Instruction,
    debtor: Account,
    asset: str,
    attempt: Attempt,
    may_hold: bool,
    *,
    waits_for_funds: bool = False,
) -> Clearance:
    """Run the payer's checks on what a payment debits in one asset, without counting it.

    A screening hit blocks the amount on the payer's account, unless it is a possible match that
    holds the payment. With `waits_for_funds`, a payment that would spend blocked funds is unfunded
    instead of declined.
    """
    profile = working_set.controls.profiles[payment.account, asset]
    amount_minor = attempt.amount_minor
    window = debtor.window(asset)
    sent_minor = 0 if window is None else window.sent_minor(working_set.hour)
    if profile is not None:
        sent_minor += profile.deferred_minor()
    limits = working_set.rules.get((asset, debtor.tier), NO_LIMITS)
    findings, reason = working_set.evaluate_aml(limits, amount_minor, sent_minor)
    if limits.score is not None and type(payment) is Payment:
        findings, reason = apply_fraud_score(
            working_set, payment, limits.score, limits.people, findings, reason
        )
    needs_review = False
    if reason is not None and may_hold:
        findings, needs_review = apply_review_rule(limits, findings, amount_minor)
    remaining_minor = debtor.balance(asset) - amount_minor
    action = HOLD if needs_review else ALLOW
    refusal = None if needs_review else reason
    is_funded = remaining_minor >= (profile.blocked_minor if profile and waits_for_funds else 0)
    clearance = Clearance(findings, (), refusal, is_funded, action)
    if profile is not None:
        _apply_payer_controls(working_set, clearance, profile, attempt, remaining_minor, may_hold)
    return clearance


def _apply_payer_controls(
    working_set: WorkingSet,
    clearance: Clearance,
    profile: Profile,
    attempt: Attempt,
    remaining_minor: int,
    may_hold: bool,
) -> None:
    """Update `clearance` with the result of the payer's limit rows and restrictions."""
    result = profile.evaluate_rules(profile.rules.outgoing, attempt)
    if profile.flags:
        action = HOLD if profile.flags & RestrictionFlag.REVIEW else ALLOW
        spends_blocked_funds = clearance.funded and remaining_minor < profile.blocked_minor
        if profile.flags & STOPS_DEBITS or spends_blocked_funds:
            action = REJECT
        result.findings.append((RESTRICTION_RULE, 1, action, Unit.COUNT, 0, profile.flags, 0, 0))
        result.action = max(result.action, action)
    clearance.row_findings = result.findings
    if not result.action:
        return
    if result.visible and clearance.refusal is None:
        clearance.refusal = RejectReason.LIMIT_EXCEEDED
    if result.blocks_amount:
        free_minor = remaining_minor + attempt.amount_minor - profile.blocked_minor
        hits = None
        if may_hold and working_set.level.pauses:
            hits = _find_clearable_hit_findings(working_set, profile, attempt, result.findings)
        if hits:
            other_outcomes = [
                finding[_OUTCOME] for finding in result.findings if finding not in hits
            ]
            is_only_obstacle = max([clearance.action, *other_outcomes]) < HOLD
            clearance.possible_match = PossibleMatch(
                hits, profile, attempt, free_minor, is_only_obstacle
            )
            result.action = max([HOLD, *other_outcomes])
        else:
            block_screening_hit(working_set, profile, attempt, free_minor)
    clearance.action = max(clearance.action, result.action)


def _find_clearable_hit_findings(
    working_set: WorkingSet, profile: Profile, attempt: Attempt, findings: Sequence[RowFinding]
) -> list[RowFinding]:
    """Return the findings that reject a screening hit, or none if the bank cannot clear the hit."""
    hits = [
        (rule, finding)
        for rule, finding in zip(profile.rules.outgoing, findings, strict=False)
        if rule.measure.blocks_amount
        and finding[_OUTCOME] == REJECT
        and finding[_OBSERVED] != MISSING
    ]
    for_network = any(rule.source is Source.NETWORK for rule, _ in hits)
    if not is_possible_match(working_set, profile.bank, attempt.digest, for_network):
        return []
    return [finding for _, finding in hits]


def record_hold(
    working_set: WorkingSet,
    payment: Payment | Instruction,
    attempts: Mapping[str, Attempt],
    clearances: Sequence[Clearance],
) -> None:
    """Count a payment that has just been held. `clearances` are in the order of `attempts`."""
    terms = UNCOUNTED
    if working_set.level.guards_pending:
        matches = [clearance.possible_match for clearance in clearances if clearance.possible_match]
        terms = derive_hold_terms(
            {
                asset: clearance.findings
                for asset, clearance in zip(attempts, clearances, strict=True)
            },
            [finding for clearance in clearances for finding in clearance.row_findings],
            [finding for match in matches for finding in match.findings],
            denies_late_hits=working_set.level.denies_late_hits,
        )
    count_hold(working_set, payment, attempts, terms)


def pause_for_screening_hit(
    working_set: WorkingSet, clearances: Sequence[Clearance], decision: Decision
) -> Decision:
    """Pause a payment that is held or queued with a possible match, and return its decision.

    If the payment was rejected for another reason, its amount is blocked as for any hit.
    """
    matches = [clearance.possible_match for clearance in clearances if clearance.possible_match]
    if not matches:
        return decision
    if decision.status not in (Status.HELD, Status.QUEUED):
        for match in matches:
            block_screening_hit(working_set, match.profile, match.attempt, match.free_minor)
        return decision
    is_only_obstacle = all(
        clearance.possible_match.is_only_obstacle
        if clearance.possible_match
        else clearance.action < HOLD
        for clearance in clearances
    )
    payer_id = matches[0].profile.name
    digest = matches[0].attempt.digest
    pause_new_hold(working_set, payer_id, digest, releases=is_only_obstacle)
    # Verifiers accept no REJECT on a pending payment, and no HOLD on a queued one.
    outcome = HOLD if decision.status == Status.HELD else REPORT
    hits = {finding for match in matches for finding in match.findings}
    row_findings = [
        (*finding[:_OUTCOME], outcome, *finding[_OUTCOME + 1 :]) if finding in hits else finding
        for finding in decision.row_findings
    ]
    return replace(decision, row_findings=row_findings)


def debit_immediately(
    working_set: WorkingSet, account_id: bytes, debtor: Account, asset: str, attempt: Attempt
) -> None:
    """Debit and count a cleared payment that settles immediately."""
    window = debtor.window(asset) or Window(working_set.hour, 0, 0)
    working_set.add_balance(account_id, asset, -attempt.amount_minor)
    debtor.set_window(asset, window.with_payment(working_set.hour, attempt.amount_minor))
    profile = working_set.controls.profiles[account_id, asset]
    if profile is not None:
        profile.record_sent_payment(attempt)


def deliver_credit(working_set: WorkingSet, credit: Credit) -> None:
    """Add a credit that `Controls.admit_credits` has accepted to its account's balance."""
    working_set.add_balance(credit.creditor, credit.asset, credit.amount_minor)
    working_set.controls.mark_delivered(credit)


def is_debit_stopped(
    working_set: WorkingSet,
    account_id: bytes,
    asset: str,
    remaining_minor: int,
    reviewed: bool = True,
    is_capture: bool = False,
) -> bool:
    """Return whether a restriction stops a debit that leaves `remaining_minor` in the account.

    This applies restrictions to a payment that was already pending when they were added. Unless
    it has been `reviewed`, a restriction that requires manual review stops it too. The suspension
    of the payer's bank does not stop a capture, because the payee has relied on the authorization.
    """
    profile = working_set.controls.profiles[account_id, asset]
    if profile is None:
        return False
    if profile.flags & RestrictionFlag.REVIEW and not reviewed:
        return True
    flags = profile.own_flags if is_capture else profile.flags
    return bool(flags & STOPS_DEBITS) or remaining_minor < profile.blocked_minor
