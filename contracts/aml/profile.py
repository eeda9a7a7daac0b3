"""The limit rows and restrictions that apply to one account in one asset, ready to evaluate.

A profile is built when a block first needs it, so that further payments only compare and add.
`tallystick.contracts.aml.controls` builds profiles and combines both sides of a payment.
"""

from collections.abc import Mapping
from typing import Final, Protocol, TypeAlias

from msgspec import Struct

from tallystick.contracts.aml.control_state import (
    DEFERRED,
    HELD,
    SENT,
    ControlState,
    Flows,
    ensure_counter_rings,
)
from tallystick.contracts.aml.counters import SLOT_MS, SPANS, RollingCounter
from tallystick.contracts.aml.measures import Source
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REJECT
from tallystick.contracts.aml.rule_sets import ACCOUNT, Rings, Rule, RuleSet
from tallystick.contracts.work_meter import WORK_COUNTER, WorkMeter
from tallystick.network.proofs.bank_records import BankFlag
from tallystick.network.proofs.governance_records import SCORE_MAX
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.transactions.controls import (
    Assessment,
    LimitRow,
    Period,
    RestrictionFlag,
)

RowFinding: TypeAlias = tuple[int, int, int, int, int, int, int, int]
"""The fields of a `Finding2`, in order. A plain tuple encodes the same and is faster to build."""

MISSING: Final = SCORE_MAX + 1
"""The observed value in a finding whose attestation was missing."""

STOPS_DEBITS: Final = int(RestrictionFlag.NO_DEBITS | RestrictionFlag.CLOSED)
STOPS_CREDITS: Final = int(RestrictionFlag.NO_CREDITS | RestrictionFlag.CLOSED)

_RESTRICTIONS_BY_BANK_FLAGS: Final[dict[int, int]] = {
    BankFlag.SUSPENDED: int(RestrictionFlag.NO_DEBITS),
    BankFlag.LEAVING: int(RestrictionFlag.NO_CREDITS),
    **dict.fromkeys(
        (BankFlag.SUSPENDED | BankFlag.LEAVING, BankFlag.LEFT),
        int(RestrictionFlag.NO_DEBITS | RestrictionFlag.NO_CREDITS),
    ),
}

_NETWORK: Final = Source.NETWORK
_DAY_RING: Final = 1 << SPANS[Period.DAY].ring


class ProfileContext(Protocol):
    """What a profile reads beyond its own account's and customer's controls."""

    time_ms: int
    meter: WorkMeter
    bank_flags: Mapping[int, int]

    def account_holdings(self, account_id: bytes, asset: str) -> int: ...

    def customer_holdings(self, customer: ControlState, asset: str) -> int: ...

    def assessment(self, bank: int, digest: bytes, for_network: bool) -> Assessment: ...

    def is_awaiting_attester(self, bank: int) -> bool: ...


class RuleEvaluation(Struct, gc=False):
    """The combined result of one side's limit rows."""

    findings: list[RowFinding]
    action: int = ALLOW
    """The most severe outcome."""
    visible: bool = False
    """Whether a row that the customer may know rejected the payment."""
    blocks_amount: bool = False


class Profile:
    """One account's controls in one asset during a block. Implements `definition.Inputs`."""

    __slots__ = (
        "_context",
        "_slot",
        "asset",
        "bank",
        "blocked_minor",
        "customer",
        "flags",
        "name",
        "own",
        "own_flags",
        "rules",
        "scopes",
    )

    def __init__(
        self,
        context: ProfileContext,
        location: tuple[int, bytes, str],
        account_state: ControlState,
        customer: ControlState | None,
        rules: RuleSet,
        rings: Rings,
    ) -> None:
        """Bind `rules` to the account and asset in `location`: (bank, account id, asset code).

        This starts those of `rings` that are new. The counters of sent and received payments
        advance on first use, because most accounts use one side in a block.
        """
        self._context = context
        self.bank, self.name, self.asset = location
        self.own = account_state
        self.customer = customer
        self.rules = rules
        self.flags = self.blocked_minor = 0
        asset = self.asset
        restrictions = account_state.restrictions
        time_ms = context.time_ms
        self._slot = time_ms // SLOT_MS
        self.scopes: tuple[Flows, ...] = (account_state.get_flow_counters(asset),)
        """The account's counters, and then its customer's if it has one."""
        if customer is not None:
            self.scopes += (customer.get_flow_counters(asset),)
            restrictions += customer.restrictions
        for restriction in restrictions:
            self.flags |= restriction.flags
            if restriction.asset == asset:
                self.blocked_minor += restriction.amount_minor
        self.own_flags = self.flags
        """The restrictions of the account and its customer. `flags` adds the bank's status."""
        if self.bank in context.bank_flags:
            self.flags |= _RESTRICTIONS_BY_BANK_FLAGS[context.bank_flags[self.bank]]
        for flows in self.scopes:
            if flows[HELD] or flows[DEFERRED]:
                _expire_pending_counters(flows, time_ms)
        # Start any counters that the rules need and that do not exist yet.
        for scope, flow, ring_bits in rings:
            counter = self.scopes[scope][flow]
            if counter is None or ring_bits & ~counter.ring_bits:
                ensure_counter_rings(self.scopes[scope], flow, ring_bits, time_ms)
                context.meter.work += WORK_COUNTER

    # -- Evaluation --------------------------------------------------------------------------------

    def observe(self, rule: Rule, attempt: Attempt) -> int | None:
        """Return the value that a rule compares with its threshold, including the payment, or None
        if an input is missing.
        """
        flows = self.scopes[rule.scope]
        counter = flows[rule.flow] if rule.window_s else None
        if counter is None:
            return rule.measure.observe(self, rule.row, rule.source is _NETWORK, attempt)
        if counter.slot < self._slot:
            counter.advance(self._context.time_ms)
        if rule.counts_payments:
            total = counter.earlier[rule.column] + counter.payments + attempt.legs
        else:
            total = counter.earlier[rule.column] + counter.amount_minor + attempt.amount_minor
        held_counter = flows[HELD]
        if held_counter is not None and rule.counts_held:
            total += held_counter.earlier[rule.column]
            total += held_counter.payments if rule.counts_payments else held_counter.amount_minor
        return total

    def evaluate_rules(self, rules: tuple[Rule, ...], attempt: Attempt) -> RuleEvaluation:
        """Evaluate one side's rules. A finding's headroom assumes that the payment settles."""
        findings: list[RowFinding] = []
        result = RuleEvaluation(findings)
        self._context.meter.work += len(rules)
        for rule in rules:
            row = rule.row
            observed = self.observe(rule, attempt)
            if observed is None:
                observed = MISSING
                outcome = row.if_missing
                headroom = 0
                if rule.measure.blocks_amount and self._context.is_awaiting_attester(self.bank):
                    outcome = max(outcome, HOLD)
            elif observed <= rule.allowed_max:
                outcome = ALLOW
                headroom = row.threshold - observed
            else:
                observed = min(observed, AMOUNT_MINOR_MAX)
                outcome = row.action
                headroom = 0
                result.visible |= row.visible
                result.blocks_amount |= rule.measure.blocks_amount and outcome == REJECT
            if outcome > result.action:
                result.action = outcome
            findings.append(
                (
                    rule.number,
                    rule.height,
                    outcome,
                    rule.unit,
                    rule.window_s,
                    observed,
                    row.threshold,
                    headroom,
                )
            )
        return result

    def can_receive_freely(self, attempt: Attempt) -> bool:
        """Return whether an incoming payment meets no restriction and triggers no row."""
        if self.flags:
            return False
        self._context.meter.work += len(self.rules.incoming) // 2
        for rule in self.rules.incoming:
            observed = self.observe(rule, attempt)
            if observed is None or observed > rule.allowed_max:
                return False
        return True

    def holdings(self, row: LimitRow, attempt: Attempt) -> tuple[int, bool]:
        """See `Inputs.holdings`."""
        context, customer, payer = self._context, self.customer, attempt.counterparty
        if customer is None or not row.per_customer:
            return context.account_holdings(self.name, self.asset), payer == self.name
        return context.customer_holdings(customer, self.asset), payer in customer.members

    def assessment(self, digest: bytes, for_network: bool) -> Assessment:
        """See `Inputs.assessment`."""
        return self._context.assessment(self.bank, digest, for_network)

    def deferred_minor(self) -> int:
        """Return the reserved and queued payments of the last day, which count towards rule R04."""
        tally = self.scopes[ACCOUNT][DEFERRED]
        return 0 if tally is None else tally.daily_total_minor(self._context.time_ms)

    # -- Counting ----------------------------------------------------------------------------------

    def add_to_flow_counters(self, flow: int, amount_minor: int, payments: int) -> None:
        """Add to a flow's counters. Negative values take back what was just added."""
        for flows in self.scopes:
            if (counter := flows[flow]) is not None:
                if counter.slot < self._slot:
                    counter.advance(self._context.time_ms)
                counter.amount_minor += amount_minor
                counter.payments += payments

    def record_sent_payment(self, attempt: Attempt) -> None:
        """Count an outgoing payment that has passed its limits."""
        self.add_to_flow_counters(SENT, attempt.amount_minor, attempt.legs)

    def record_deferred_payment(self, attempt: Attempt) -> None:
        """Count an outgoing payment that has passed its limits, and is reserved or queued."""
        self.record_sent_payment(attempt)
        self.count_towards_daily_limit(attempt)

    def count_towards_daily_limit(self, attempt: Attempt) -> None:
        """Count a pending payment towards rule R04, whose own total has only immediate ones."""
        _add_payment_to_counter(
            ensure_counter_rings(self.scopes[ACCOUNT], DEFERRED, _DAY_RING, self._context.time_ms),
            attempt,
        )

    def record_held_payment(self, attempt: Attempt) -> None:
        """Count an outgoing payment that is held for review, in every period that is counted."""
        for flows in self.scopes:
            if (sent := flows[SENT]) is not None:
                _add_payment_to_counter(
                    ensure_counter_rings(flows, HELD, sent.ring_bits, self._context.time_ms),
                    attempt,
                )


def _add_payment_to_counter(counter: RollingCounter, attempt: Attempt) -> None:
    counter.amount_minor += attempt.amount_minor
    counter.payments += attempt.legs


def _expire_pending_counters(flows: Flows, time_ms: int) -> None:
    """Advance the counter of held payments, and drop it and that of deferred ones once they expire.

    Otherwise one authorization would leave a record permanently.
    """
    held, deferred = flows[HELD], flows[DEFERRED]
    if held is not None and held.slot < time_ms // SLOT_MS:
        held.advance(time_ms)
        if not any(held.earlier):
            flows[HELD] = None
    if deferred is not None and not deferred.daily_total_minor(time_ms):
        flows[DEFERRED] = None
