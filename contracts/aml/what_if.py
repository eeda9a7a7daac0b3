"""Replays past payments against proposed AML limits to show which outcomes would change.

The simulation does not affect the ledger. Payments are replayed in order with separate running
totals, so a payment that would have been rejected does not count towards later totals. Balances are
not simulated: a payment that passes the proposed limits might still have lacked funds.

`LimitSimulation` replays rules R01 and R04. `RowSimulation` replays limit rows.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from msgspec.structs import replace

from tallystick.contracts.aml.active_limits import NO_LIMITS, ActiveRules
from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.controls import AccountFacts, Controls, Credit
from tallystick.contracts.aml.counters import SLOT_MS
from tallystick.contracts.aml.evaluation import evaluate
from tallystick.contracts.aml.measures import decode_rule_number
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import MISSING, RowFinding
from tallystick.contracts.aml.rolling_window import Window
from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REJECT
from tallystick.network.proofs.aml_findings import Finding2
from tallystick.network.proofs.control_records import (
    NO_POLICY,
    POLICY_RECORD,
    PolicyRecord,
    StoredLimitSet,
    policy_key,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.controls import NOT_ASSESSED, Assessment, LimitSet

AML_REJECT_REASONS: Final = frozenset(
    reason.number
    for reason in (
        RejectReason.CAP_PER_PAYMENT,
        RejectReason.ROLLING_TOTAL,
        RejectReason.MISSING_RULE,
    )
)
"""The numbers of the rejection reasons that AML limits produce."""


class Verdict(Enum):
    """How the proposed limits would change a payment's outcome."""

    SAME = auto()
    REFUSED = auto()
    """The payment settled, but the proposed limits would have rejected it."""
    PASSES = auto()
    """An AML limit rejected the payment, but the proposed limits would have allowed it."""


class LimitSimulation:
    """Replays payments in order against proposed AML limits."""

    def __init__(
        self,
        rules: ActiveRules,
        tested_tiers: Collection[tuple[str, int]],
        get_tier: Callable[[bytes], int],
    ) -> None:
        """Set up a simulation of `rules`.

        `tested_tiers` lists the (asset, tier) pairs whose limits differ; other payments are
        unaffected. `get_tier` returns an account's tier.
        """
        self._rules = rules
        self._tested_tiers = frozenset(tested_tiers)
        self._assets = frozenset(asset for asset, _ in tested_tiers)
        self._get_tier = get_tier
        self._tiers: dict[bytes, int] = {}
        self._windows: dict[tuple[bytes, str], Window] = {}

    def find_affected_tier(self, payer: bytes, asset: str) -> int | None:
        """Return the payer's tier if the proposed limits apply to its payments in `asset`, else
        None.
        """
        if asset not in self._assets:
            return None
        tier = self._tiers.get(payer)
        if tier is None:
            tier = self._tiers[payer] = self._get_tier(payer)
        return tier if (asset, tier) in self._tested_tiers else None

    def replay_payment(
        self,
        payer: bytes,
        asset: str,
        tier: int,
        amount_minor: int,
        hour: int,
        original_reason: int,
    ) -> tuple[Verdict, RejectReason | None]:
        """Replay one payment and return how its outcome changes and the new rejection reason, if
        any.

        `original_reason` is the number of the original rejection reason, or 0 if the
        payment settled.
        """
        if original_reason and original_reason not in AML_REJECT_REASONS:
            return Verdict.SAME, None
        key = payer, asset
        window = self._windows.get(key) or Window(hour, 0, 0)
        limits = self._rules.get((asset, tier), NO_LIMITS)
        _, new_reason = evaluate(limits, amount_minor, window.sent_minor(hour))
        if new_reason is None:
            self._windows[key] = window.with_payment(hour, amount_minor)
            verdict = Verdict.PASSES if original_reason else Verdict.SAME
        else:
            verdict = Verdict.SAME if original_reason else Verdict.REFUSED
        return verdict, new_reason


class PastPayment(NamedTuple):
    """What one outcome did in one asset, as limit rows see it."""

    time_ms: int
    sent: Sequence[Credit]
    """The legs that the payer's rows judge. Empty if they were judged at an earlier outcome."""
    received: Sequence[Credit]
    """The legs that the payees' rows judge. Empty if the payment only became pending."""
    may_wait: bool
    assessments: tuple[Assessment, Assessment] = NOT_ASSESSED, NOT_ASSESSED
    """What was attested about the payment, for a bank's rows and for the network's."""
    unanswered: frozenset[int] = frozenset()
    """The measures that were required at the time, but not attested."""


class RowResult(NamedTuple):
    """The most severe result of the limit rows for one payment."""

    action: int = ALLOW
    account: bytes = b""
    """The account whose row produced `finding`."""
    finding: Finding2 | None = None
    skipped: frozenset[str] = frozenset()
    """The names of the measures whose rows were left out for lack of a recorded result."""


class _ReplayedControls(Controls):
    """Controls over past balances, which also changed through payments that are not replayed."""

    def customer_holdings(self, customer: ControlState, asset: str) -> int:
        return sum(self.account_holdings(account_id, asset) for account_id in customer.members)


class RowSimulation:
    """Replays payments in order against limit rows, with the ledger's own `Controls`.

    Counters start empty, as they do when a row is added. A held payment is never released, and
    a pending payment stays counted in full. A row is left out for a payment if its service was
    never asked, because its answer is unknown. This class implements `controls.LedgerView`.
    """

    height = 0

    def __init__(
        self,
        sets: Iterable[tuple[int | None, LimitSet]],
        accounts: Mapping[bytes, AccountFacts],
        customers: Mapping[bytes, bytes],
    ) -> None:
        """Set up a simulation of `sets`, each with its bank or None for the network.

        A later set replaces an earlier one. Only `accounts` have controls. `customers` maps linked
        accounts to their pseudonyms.
        """
        self.accounts = accounts
        self.time_ms = 0
        self._records: dict[bytes, bytes | None] = {}
        self._assessments = NOT_ASSESSED, NOT_ASSESSED
        self._controls = _ReplayedControls(self, self._assess)
        for bank, limit_set in sets:
            self._store_limit_set(bank, limit_set)
        for account_id, pseudonym in customers.items():
            self._controls.link_account(account_id, pseudonym, ())

    def record(self, key: bytes) -> bytes | None:
        return self._records.get(key)

    def apply(self, payment: PastPayment) -> RowResult:
        """Evaluate a payment against the limit rows, and count it unless they reject it."""
        self._advance_time(payment.time_ms)
        legs = payment.sent
        profile = None
        if legs and legs[0].debtor in self.accounts:
            profile = self._controls.profiles[legs[0].debtor, legs[0].asset]
        if profile is None:
            return self._apply_incoming_rules(payment.received)
        attempt = Attempt(sum(leg.amount_minor for leg in legs), len(legs), legs[0].creditor, b"")
        self._assessments = payment.assessments
        evaluation = profile.evaluate_rules(profile.rules.outgoing, attempt)
        payer_result = _select_most_severe(evaluation.findings, profile.name, payment.unanswered)
        if payer_result.action == HOLD and payment.may_wait:
            profile.record_held_payment(attempt)
        if payer_result.action >= HOLD:
            return payer_result
        payee_result = self._apply_incoming_rules(payment.received)
        if payee_result.action != REJECT:
            profile.record_sent_payment(attempt)
        worst_result = max(payer_result, payee_result, key=lambda candidate: candidate.action)
        return worst_result._replace(skipped=payer_result.skipped)

    def _assess(self, _bank: int, _digest: bytes, for_network: bool) -> Assessment:
        return self._assessments[for_network]

    def _apply_incoming_rules(self, legs: Sequence[Credit]) -> RowResult:
        """Apply the simulated payees' rows, and return the first flagged payee's last finding."""
        controls = self._controls
        simulated_legs = [leg for leg in legs if leg.creditor in self.accounts]
        profiles = (controls.profiles[leg.creditor, leg.asset] for leg in simulated_legs)
        finding_counts = [
            (profile, profile.own.incoming_total) for profile in profiles if profile is not None
        ]
        if controls.admit_credits(simulated_legs, bytes(32)):
            for leg in simulated_legs:
                controls.mark_delivered(leg)
        for profile, previous_count in finding_counts:
            if profile.own.incoming_total > previous_count:
                finding = profile.own.incoming[-1]
                unit = next(
                    rule.unit for rule in profile.rules.incoming if rule.number == finding.rule
                )
                measurement = unit, finding.window_s, finding.observed, finding.threshold, 0
                full_finding = Finding2(finding.rule, 0, finding.outcome, *measurement)
                return RowResult(finding.outcome, profile.name, full_finding)
        return RowResult()

    def _advance_time(self, time_ms: int) -> None:
        """Start a new simulated block whenever the shortest counter bucket ends."""
        if time_ms // SLOT_MS != self.time_ms // SLOT_MS:
            self._records |= self._controls.changed_records()
            self.time_ms = time_ms
            self._controls = _ReplayedControls(self, self._assess)

    def _store_limit_set(self, bank: int | None, limit_set: LimitSet) -> None:
        stored = StoredLimitSet(limit_set.rows, 0, 0, b"", b"")
        if limit_set.holder == NO_ACCOUNT:
            key = policy_key(bank, limit_set.asset)
            record = self._records.get(key)
            policy: PolicyRecord = (
                NO_POLICY if record is None else POLICY_RECORD.decode_trusted(record)
            )
            tiers = (*policy.tiers[: limit_set.tier], stored, *policy.tiers[limit_set.tier + 1 :])
            self._records[key] = POLICY_RECORD.encode(replace(policy, tiers=tiers))
        elif limit_set.holder in self.accounts:
            self._controls.get_account_state(limit_set.holder).set_limits(limit_set.asset, stored)


def _select_most_severe(
    findings: Iterable[RowFinding], account: bytes, unanswered: Collection[int]
) -> RowResult:
    """Return the most severe of a payer's findings, leaving out those with an unknown input."""
    result = RowResult()
    skipped_measures = set[str]()
    for fields in findings:
        finding = Finding2(*fields)
        rule = decode_rule_number(finding.rule) if finding.observed == MISSING else None
        if rule is not None and rule.measure.attested and rule.measure.number not in unanswered:
            skipped_measures.add(rule.measure.name)
        elif finding.outcome > result.action:
            result = RowResult(finding.outcome, account, finding)
    return result._replace(skipped=frozenset(skipped_measures))
