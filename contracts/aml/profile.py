"""The limit rows and restrictions that apply to one account in one asset, ready to evaluate.

A profile is built when a block first needs it, so that further payments only compare and add.
`tallystick.contracts.aml.controls` builds profiles and combines both sides of a payment.
"""

from collections.abc import Iterable
from typing import Final, Protocol, TypeAlias

from msgspec import Struct

from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.counters import SPANS, Tally
from tallystick.contracts.aml.measures import MEASURES, Source, rule_number
from tallystick.contracts.aml.measures.definition import Attempt, Measure, Observer
from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REJECT
from tallystick.network.proofs.control_records import Flow, StoredLimitSet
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

_SENT, _RECEIVED, _HELD, _DEFERRED = map(int, Flow)
_NETWORK: Final = Source.NETWORK
_NEVER_HELD: Final = Tally()
_DAY: Final = SPANS[Period.DAY]


class Rule(Struct, frozen=True):
    """A limit row, with everything about it that does not depend on the account."""

    row: LimitRow
    measure: Measure
    source: Source
    stored: StoredLimitSet
    number: int
    unit: int
    window_s: int
    ring: tuple[int, int] | None
    """The flow and bucket length of the counter that the row reads, if it has a rolling period."""


Check: TypeAlias = tuple[Rule, Observer]
"""A rule with its observer for one account."""


def rules_in(source: Source, stored: StoredLimitSet | None) -> tuple[Rule, ...]:
    """Return the rules of a limit set."""
    if stored is None:
        return ()
    return tuple(
        Rule(
            row,
            MEASURES[row.measure],
            source,
            stored,
            rule_number(source, row),
            int(MEASURES[row.measure].unit),
            SPANS[row.period].seconds if row.period else 0,
            _ring_of(row),
        )
        for row in stored.rows
    )


def _ring_of(row: LimitRow) -> tuple[int, int] | None:
    flow = MEASURES[row.measure].flow
    return (int(flow), SPANS[row.period].bucket_ms) if row.period and flow is not None else None


class Surroundings(Protocol):
    """What a profile reads beyond its own account's and customer's controls."""

    time_ms: int

    def holdings_of(self, name: bytes, asset: str) -> int: ...

    def assessment(self, bank: int, digest: bytes, for_network: bool) -> Assessment: ...


class RowVerdict(Struct, gc=False):
    """The combined result of one side's limit rows."""

    findings: list[RowFinding]
    action: int = ALLOW
    """The most severe outcome."""
    visible: bool = False
    """Whether a row that the customer may know rejected the payment."""
    blocks_amount: bool = False


class Profile:
    """One account's controls in one asset during a block. Implements `definition.Inputs`."""

    __slots__ = ("_around", "_deferred_before", "_holdings", "_incoming", "_outgoing", "_rules", "asset", "bank", "blocked_minor", "customer", "flags", "is_active", "name", "own", "received", "sent")  # fmt: skip

    def __init__(
        self,
        around: Surroundings,
        place: tuple[int, bytes, str],
        own: ControlState,
        customer: ControlState | None,
        rules: tuple[Rule, ...],
    ) -> None:
        """Bind `rules` to the account and asset in `place`: (bank, account id, asset code)."""
        self._around = around
        self.bank, self.name, self.asset = place
        self.own, self.customer = own, customer
        self.flags = self.blocked_minor = 0
        for each in own.restrictions + (customer.restrictions if customer else ()):
            self.flags |= each.flags
            self.blocked_minor += each.amount_minor if each.asset == self.asset else 0
        self._rules = rules
        self._outgoing: list[Check] | None = None
        self._incoming: list[Check] | None = None
        for rule in rules:
            if rule.ring is not None:
                self.state_of(rule.row).start_ring(self.asset, *rule.ring, around.time_ms)
        self.sent, self.received = self._counted(_SENT), self._counted(_RECEIVED)
        self.is_active = bool(self.flags or rules or self.sent or self.received)
        """False if nothing checks or counts a payment, as for an account that only reserves."""
        self._deferred_before: int | None = None
        self._holdings: tuple[Attempt, int] | None = None

    @property
    def outgoing(self) -> list[Check]:
        """The rows on sending, bound on first use. Most accounts use one side in a block."""
        if self._outgoing is None:
            self._outgoing = self._bound(incoming=False)
        return self._outgoing

    @property
    def incoming(self) -> list[Check]:
        """The rows on receiving, bound on first use."""
        if self._incoming is None:
            self._incoming = self._bound(incoming=True)
        return self._incoming

    def _bound(self, incoming: bool) -> list[Check]:
        return [
            (rule, rule.measure.observer(self, rule.row, rule.source is _NETWORK))
            for rule in self._rules
            if rule.measure.incoming is incoming
        ]

    def _states(self) -> tuple[ControlState, ...]:
        return (self.own,) if self.customer is None else (self.own, self.customer)

    def _counted(self, flow: int) -> list[Tally]:
        key, found = (self.asset, flow), []
        for state in self._states():
            tally = state.tallies.get(key)
            if tally is not None and tally.rings:
                found.append(tally)
        return found

    def state_of(self, row: LimitRow) -> ControlState:
        """Return the controls in which a row counts. An unlinked account is its own customer."""
        return self.customer if row.per_customer and self.customer is not None else self.own

    def total(self, row: LimitRow, flow: int, of_payments: bool) -> Observer:
        """See `Inputs.total`.

        Held payments count, or releases could exceed a cap. They do not count for a row that holds,
        or one large payment would send every small one to review.
        """
        state, span, time_ms = self.state_of(row), SPANS[row.period], self._around.time_ms
        tally = state.tallies[self.asset, flow]
        stored = tally.stored(span, time_ms)[of_payments]
        held = _NEVER_HELD
        if flow == _SENT and row.action != HOLD:
            held = state.tally(self.asset, _HELD)
            stored += held.stored(span, time_ms)[of_payments] if held.rings else 0
        if of_payments:
            return lambda attempt: stored + tally.payments + held.payments + attempt.legs
        return lambda attempt: (
            stored + tally.amount_minor + held.amount_minor + attempt.amount_minor
        )

    def holdings(self, row: LimitRow, attempt: Attempt) -> tuple[int, bool]:
        """See `Inputs.holdings`. A customer's accounts are read once for all rows of a payment."""
        names, read = self.state_of(row).members, self._around.holdings_of
        if not names:
            return read(self.name, self.asset), attempt.counterparty == self.name
        if self._holdings is None or self._holdings[0] is not attempt:
            self._holdings = attempt, sum([read(name, self.asset) for name in names])
        return self._holdings[1], attempt.counterparty in names

    def assessment(self, digest: bytes, for_network: bool) -> Assessment:
        """See `Inputs.assessment`."""
        return self._around.assessment(self.bank, digest, for_network)

    def deferred_minor(self) -> int:
        """Return the reserved and queued payments of the last day, which count towards rule R04."""
        tally = self.own.tallies.get((self.asset, _DEFERRED))
        if tally is None:
            return 0
        if self._deferred_before is None:
            self._deferred_before = tally.stored(_DAY, self._around.time_ms)[0]
        total_minor = self._deferred_before + tally.amount_minor
        # Drop an expired ring, or one authorization would leave a record permanently.
        self.own.dirty |= not total_minor
        return total_minor

    def count_sent(self, attempt: Attempt) -> None:
        """Count an outgoing payment that has passed its limits."""
        for tally in self.sent:
            tally.amount_minor += attempt.amount_minor
            tally.payments += attempt.legs

    def count_deferred(self, attempt: Attempt) -> None:
        """Count an outgoing payment that has passed its limits, and is reserved or queued."""
        self.count_sent(attempt)
        time_ms = self._around.time_ms
        _add(self.own.start_ring(self.asset, _DEFERRED, _DAY.bucket_ms, time_ms), attempt)

    def count_held(self, attempt: Attempt) -> None:
        """Count an outgoing payment that is held for review, in every period that is counted."""
        for state in self._states():
            rings = state.tally(self.asset, _SENT).rings
            for bucket_ms in rings:
                state.start_ring(self.asset, _HELD, bucket_ms, self._around.time_ms)
            if rings:
                _add(state.tally(self.asset, _HELD), attempt)


def _add(tally: Tally, attempt: Attempt) -> None:
    tally.amount_minor += attempt.amount_minor
    tally.payments += attempt.legs


def all_pass(checks: Iterable[Check], attempt: Attempt) -> bool:
    """Return whether every row has its input and is within its threshold, without findings."""
    for rule, observe in checks:
        observed = observe(attempt)
        if observed is None or observed + rule.measure.trips_at_threshold > rule.row.threshold:
            return False
    return True


def judge_rows(checks: Iterable[Check], attempt: Attempt) -> RowVerdict:
    """Evaluate every row for a payment. A finding's headroom assumes that the payment settles."""
    verdict = RowVerdict([])
    for rule, observe in checks:
        row, measure = rule.row, rule.measure
        observed, threshold = observe(attempt), row.threshold
        if observed is None:
            observed, outcome, headroom = MISSING, row.if_missing, 0
        elif observed + measure.trips_at_threshold <= threshold:
            outcome, headroom = ALLOW, threshold - observed
        else:
            observed, outcome, headroom = min(observed, AMOUNT_MINOR_MAX), row.action, 0
            verdict.visible |= row.visible
            verdict.blocks_amount |= measure.blocks_amount and outcome == REJECT
        if outcome > verdict.action:
            verdict.action = outcome
        verdict.findings.append(
            (
                rule.number,
                rule.stored.height,
                outcome,
                rule.unit,
                rule.window_s,
                observed,
                threshold,
                headroom,
            )
        )
    return verdict
