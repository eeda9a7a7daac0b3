"""Replays past payments under the limit rows in force and under a proposed change, and reports the
payments whose result differs.

Accounts have today's tiers and customers, and the balances that they had at the time. A bank's
replay applies rows only to its own accounts, and reads only the payments that the bank may see.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, Final, NamedTuple

from sqlalchemy import or_, select

from tallystick.contracts.aml.active_limits import rules_of
from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.aml.measures import MEASURES, row_fault, row_rule
from tallystick.contracts.aml.profile import MISSING
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.aml.what_if import BY_RULE, PastPayment, RowResult, RowSimulation
from tallystick.network.proofs.governance_records import latest, limits_after
from tallystick.network.proofs.receipts import INTERIM, Cause, Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, ChangePolicy
from tallystick.network.wire.transactions.controls import LimitSet
from tallystick.services.books.cursor import first_position_in, place_at
from tallystick.services.books.projection.controls import decode_rows
from tallystick.services.books.projection.decoded_transactions import (
    INSTRUCTION,
    ISSUE,
    PAYMENT,
    TRANSFER,
)
from tallystick.services.books.projection.writer_cache import LOOKUP_BATCH
from tallystick.services.books.queries.active_limits import (
    asset_codes,
    current_limits,
    last_position,
)
from tallystick.services.books.queries.basic_limit_replay import BasicLimitSimulation
from tallystick.services.books.queries.filter_sql import visibility_conditions
from tallystick.services.books.queries.holds import legs_at
from tallystick.services.books.queries.index_ranges import payment_range, settled
from tallystick.services.books.queries.name_lookup import (
    account_number,
    asset_number,
    assets,
    participant_of,
)
from tallystick.services.books.queries.past_assessments import PastAssessments
from tallystick.services.books.queries.periods import height_at
from tallystick.services.books.queries.reserved_funds import reserved_at
from tallystick.services.books.queries.running_totals import running_totals_at
from tallystick.services.books.queries.versions import in_force, of_visible_banks
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.unknown_entries import is_known, limit_findings
from tallystick.services.books.view_models import Asset, KnownPayment
from tallystick.services.books.visibility import ControlDetail, Viewer

DAYS_MAX: Final = 92
REPLAYED_MAX: Final = 50_000
"""Maximum number of legs per replay. The newest are used."""
SCANNED_MAX: Final = 1_000_000
"""Maximum number of the network's newest outcomes that are searched for them."""
LISTED_MAX: Final = 200
"""Maximum number of payments that are listed. All are counted."""

_STOPPED: Final = (RejectReason.DECLINED.number, RejectReason.LIMIT_EXCEEDED.number)


class Difference(NamedTuple):
    """A payment with a different result under the proposed rows."""

    payment: KnownPayment
    """The payment's first leg in the asset."""
    amount_minor: int
    before: RowResult
    after: RowResult
    may_wait: bool | None
    """If false, a hold would have declined the payment. None if that is unknown."""


class ReplayTotal(NamedTuple):
    """The payments in one asset whose result changes from one action to another."""

    asset: Asset
    before: int
    after: int
    payments: int
    amount_minor: int


@dataclass(frozen=True, slots=True)
class Replay:
    """The result of replaying a proposed change."""

    first_height: int
    last_height: int
    is_partial: bool
    """Whether the period had too many payments, so that the replay begins later."""
    payments: int
    not_replayed: tuple[tuple[str, int], ...]
    """The name of each measure whose proposed rows were left out for lack of a recorded result,
    with the number of payments.
    """
    totals: tuple[ReplayTotal, ...]
    differences: tuple[Difference, ...]
    stopped: Counter[int]
    """How many payments only the proposed rows hold or reject, by minute of block time."""
    passed: Counter[int]
    """The same for payments that only today's rows hold or reject."""


def replay_change(
    look: ReadSnapshot, viewer: Viewer, change: ChangePolicy, days: int = 30, first: int = 0
) -> Replay:
    """Replay the last `days` days under `change`, which need not be signed.

    If `first` is not 0, the replay begins with that block instead.

    Raises:
        Refused: FORBIDDEN for a customer or for another bank's change; BAD_REQUEST for an invalid
            period, row or asset.
    """
    bank = _check(look, viewer, change, days)
    named = {each.asset for each in change.limit_sets} | {each.asset for each in change.limits}
    named = named.union(asset_codes(look) if change.tiers else ())
    numbers = {asset_number(look, code) for code in named - {each.code for each in change.assets}}
    codes = assets(look, numbers)
    first = first or height_at(look, look.as_of.time_ms - days * 86_400_000) + 1
    reasons = (*_STOPPED, *BY_RULE) if change.limits or change.tiers else _STOPPED
    rows, begin = _past_rows(look, viewer, numbers, first, reasons)
    current = list(current_sets(look, viewer, [each.code for each in codes.values()]))
    proposed = [*current, *((bank, each) for each in change.limit_sets)]
    is_attested = any(MEASURES[row.measure].attested for _, each in proposed for row in each.rows)
    assessments = PastAssessments(look, rows if is_attested else ())
    ledger = _PastLedger(look, viewer, rows, codes, bank)
    before, after = _simulations(look, ledger, change, current, proposed)
    counts, sums = Counter[tuple[int, int, int]](), Counter[tuple[int, int, int]]()
    listed, replayed = list[Any](), 0
    stopped, passed, skipped = Counter[int](), Counter[int](), Counter[str]()
    for row, payment in ledger.payments(assessments):
        old, new, replayed = before.apply(payment), after.apply(payment), replayed + 1
        skipped.update(new.skipped)
        if old.action != new.action:
            minor = sum(leg.amount_minor for leg in payment.sent or payment.received)
            counts[row.asset, old.action, new.action] += 1
            sums[row.asset, old.action, new.action] += minor
            listed += [(row, minor, old, new)] if len(listed) < LISTED_MAX else []
        if (old.action >= HOLD) != (new.action >= HOLD):
            (stopped if new.action >= HOLD else passed)[row.time_ms // 60_000] += 1
    return Replay(
        first_height=begin,
        last_height=look.as_of.height,
        is_partial=begin > first,
        payments=replayed,
        not_replayed=tuple(sorted(skipped.items())),
        totals=tuple(
            ReplayTotal(codes[key[0]], *key[1:], counts[key], sums[key]) for key in sorted(counts)
        ),
        differences=tuple(_differences(look, viewer, listed)),
        stopped=stopped,
        passed=passed,
    )


def _simulations(
    look: ReadSnapshot,
    ledger: "_PastLedger",
    change: ChangePolicy,
    current: Sequence[tuple[int | None, LimitSet]],
    proposed: Sequence[tuple[int | None, LimitSet]],
) -> Sequence[RowSimulation | BasicLimitSimulation]:
    """Return the simulations without and with a change. Scheduled limits apply immediately."""
    tiers: dict[bytes, int] = {each.holder: each.tier for each in change.tiers}
    moved = {
        name: replace(each, tier=tiers.get(name, each.tier))
        for name, each in ledger.accounts.items()
    }
    before = RowSimulation(current, ledger.accounts, ledger.customers)
    after = RowSimulation(proposed, moved, ledger.customers)
    if not (change.limits or change.tiers):
        return before, after
    limits = current_limits(look)
    changed = latest(limits_after(limits, change, look.as_of.height)).values()
    return (
        BasicLimitSimulation(rules_of(limits), before),
        BasicLimitSimulation(rules_of(changed), after),
    )


def _check(look: ReadSnapshot, viewer: Viewer, change: ChangePolicy, days: int) -> int | None:
    """Validate a request, and return the bank whose rows change, or None for the network."""
    bank = participant_of(look, change.account) if change.for_bank else None
    if not viewer.may_see_controls(
        ControlDetail.HIDDEN_ROWS, bank if change.for_bank else viewer.bank
    ):
        raise Refused(
            RejectReason.FORBIDDEN,
            "This token can replay only its own bank's or the network's changes.",
        )
    if change.for_bank and bank is None:
        raise Refused(RejectReason.BAD_REQUEST, "The account that sends the change does not exist.")
    if not 1 <= days <= DAYS_MAX:
        raise Refused(RejectReason.BAD_REQUEST, f"days must be between 1 and {DAYS_MAX}.")
    for fault in filter(None, (row_fault(row) for each in change.limit_sets for row in each.rows)):
        raise Refused(RejectReason.BAD_REQUEST, f"The change has an invalid limit row: {fault}.")
    return bank


def current_sets(
    look: ReadSnapshot, viewer: Viewer, codes: Sequence[str]
) -> Iterator[tuple[int | None, LimitSet]]:
    """Yield the visible limit sets in force for some assets, each with its bank or None."""
    table = look.tables.controls.limit_sets
    visible = or_(
        table.c.bank.is_(None), of_visible_banks(viewer, ControlDetail.HIDDEN_ROWS, table)
    )
    for row in look.connection.execute(
        select(table).where(visible, in_force(look, table), table.c.asset.in_(codes))
    ):
        yield (
            row.bank,
            LimitSet(
                row.asset, row.tier, row.account or NO_ACCOUNT, decode_rows(row.limit_rows), ZERO
            ),
        )


def _past_rows(
    look: ReadSnapshot, viewer: Viewer, numbers: set[int], first: int, reasons: Sequence[int]
) -> tuple[list[Any], int]:
    """Return the visible legs that reached the limit rows, oldest first, and their first block."""
    payments, end = look.tables.payments.c, last_position(look)
    period = select(payments.position).where(
        payments.position.between(first_position_in(first), end)
    )
    beyond = look.connection.scalar(
        period.order_by(payments.position.desc()).offset(SCANNED_MAX).limit(1)
    )
    first = first if beyond is None else place_at(beyond).height + 1
    interim = payments.status.in_([int(each) for each in INTERIM])
    wanted = (
        payment_range(look, (), ())
        .found.add_columns(payments.digest_end)
        .where(
            payments.position.between(first_position_in(first), end),
            payments.kind.in_((ISSUE, TRANSFER, PAYMENT, INSTRUCTION)),
            payments.asset.in_(sorted(numbers)),
            or_(settled(look), interim, payments.reason.in_(sorted(reasons))),
            is_known(look.tables.payments),
            *visibility_conditions(look, viewer),
        )
    )
    rows = look.connection.execute(
        wanted.order_by(payments.position.desc()).limit(REPLAYED_MAX + 1)
    ).all()
    if len(rows) > REPLAYED_MAX:
        first = place_at(rows[-1].position).height + 1
    kept = (row for row in rows if row.position >= first_position_in(first))
    return sorted(kept, key=lambda row: (row.position, row.asset, row.leg)), first


@dataclass(slots=True)
class _Account:
    """An account as a simulation sees it. Implements `controls.AccountFacts`."""

    participant: int
    tier: int
    name: bytes
    holdings: Callable[[bytes, str], int]
    seed: bytes = b""

    def balance(self, code: str) -> int:
        return self.holdings(self.name, code)


class _PastLedger:
    """The payments to replay, and the accounts whose rows apply to them."""

    def __init__(
        self,
        look: ReadSnapshot,
        viewer: Viewer,
        rows: Sequence[Any],
        codes: Mapping[int, Asset],
        bank: int | None,
    ) -> None:
        self._look, self._rows, self._codes, self._position = look, rows, codes, 0
        self._names: dict[int, bytes] = {}
        self.accounts: dict[bytes, _Account] = {}
        self.customers: dict[bytes, bytes] = {}
        known, links = look.tables.accounts, look.tables.controls.customers
        linked = select(known, links.c.customer).outerjoin(
            links, links.c.account == known.c.account
        )
        numbers = sorted({number for row in rows for number in (row.payer, row.payee)})
        for begin in range(0, len(numbers), LOOKUP_BATCH):
            some = look.connection.execute(
                linked.where(known.c.number.in_(numbers[begin : begin + LOOKUP_BATCH]))
            ).all()
            siblings = links.c.customer.in_({each.customer for each in some} - {None})
            for each in (*some, *look.connection.execute(linked.where(siblings))):
                self._names[each.number] = each.account
                is_visible = viewer.may_see_controls(ControlDetail.HIDDEN_ROWS, each.participant)
                if each.participant is not None and is_visible and bank in (None, each.participant):
                    self.accounts[each.account] = _Account(
                        each.participant, each.tier, each.account, self._holdings
                    )
                    self.customers |= {each.account: each.customer} if each.customer else {}

    def payments(self, assessments: PastAssessments) -> Iterator[tuple[Any, PastPayment]]:
        """Yield each payment in one asset, with the row of its first leg."""
        for position, outcome in groupby(self._rows, key=lambda row: row.position):
            self._position = position
            rows = list(outcome)
            if rows[0].reason in _STOPPED and not any(map(_stopped_by_rows, rows)):
                continue
            for asset, group in groupby(rows, key=lambda row: row.asset):
                own, code = list(group), self._codes[asset].code
                first = own[0]
                payer = b"" if first.kind == ISSUE else self._names[first.payer]
                legs = [
                    Credit(payer, self._names[row.payee], code, row.amount_minor) for row in own
                ]
                sent = legs if first.cause == Cause.TRANSACTION and payer in self.accounts else []
                received = [
                    leg
                    for leg in legs
                    if leg.creditor in self.accounts and first.status not in INTERIM
                ]
                past = PastPayment(first.time_ms, sent, received, _may_wait(first) is not False)
                if sent:
                    assessed = assessments.of(first, self.accounts[payer].participant)
                    past = past._replace(assessments=assessed, unanswered=_unanswered(rows))
                if sent or received:
                    yield first, past

    def _holdings(self, name: bytes, code: str) -> int:
        """Return an account's available and reserved funds before the current payment."""
        look, before = self._look, self._position - 1
        account = account_number(look, name)
        asset = next(number for number, each in self._codes.items() if each.code == code)
        return (
            running_totals_at(look, account, asset, before).balance_minor
            + reserved_at(look, account, before)[asset]
        )


def _stopped_by_rows(row: Any) -> bool:
    """Return whether only the payer's limit rows stopped a payment, so it might now pass."""
    findings = () if row.findings is None else limit_findings(row.findings)
    rules = [row_rule(each.rule) for each in findings if each.outcome >= HOLD]
    return bool(rules) and all(rule is not None for rule in rules)


def _unanswered(legs: Sequence[Any]) -> frozenset[int]:
    """Return the measures that a payment's findings show were required but not attested."""
    findings = (each for row in legs if row.findings for each in limit_findings(row.findings))
    rules = filter(None, (row_rule(each.rule) for each in findings if each.observed == MISSING))
    return frozenset(rule.measure.number for rule in rules if rule.measure.attested)


def _may_wait(row: Any) -> bool | None:
    if row.kind != INSTRUCTION:
        return bool(row.kind == PAYMENT)
    if row.status == Status.HELD:
        return bool(row.reason == RejectReason.A_PERSON_DECIDES.number)
    return None


def _differences(look: ReadSnapshot, viewer: Viewer, listed: Sequence[Any]) -> Iterator[Difference]:
    found = legs_at(look, viewer, {row.position for row, *_ in listed})
    for row, minor, before, after in listed:
        payment = next(each for each in found[row.position] if each.leg == row.leg)
        yield Difference(payment, minor, before, after, _may_wait(row))
