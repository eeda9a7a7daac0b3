"""Finds the recent transactions that may have got around a control, for the operator's alerts.

Most are recorded while indexing. Payments after a cut-off are searched for here instead, so that
indexing a plain payment costs nothing more.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from sqlalchemy import func, select

from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.network.proofs.governance_records import SETTLEMENT_ACCOUNT
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.queries.periods import find_last_position_before
from tallystick.services.database.read_snapshot import ReadSnapshot

REPORTED_MS: Final = 86_400_000
"""How long after its block a transaction is reported."""
CLOSED_MS_MAX: Final = 7 * 86_400_000
"""How far before that the funding of an account is searched for, if no day has opened since."""
SEARCH_INTERVAL_MS: Final = 600_000
"""Ledger time between two searches, each of which reads every payment since the cut-off."""


class WarningKind(StrEnum):
    """The ways around a control that the books service reports."""

    CUT_OFF = "cut-off"
    """After the interbank cut-off, a bank funded one of its accounts, which paid another bank."""
    NEW_APPROVER = "new-approver"
    """An approver of a seizure or day extension was appointed or rekeyed in the 7 days before."""
    JOINT_ACCOUNT = "joint-account"
    """A root account replaced the keys of another account that needed several signatures."""
    DUAL_APPROVAL = "dual-approval"
    """A root account raised or removed a dual approval threshold."""
    VALIDATOR_KEY = "validator-key"
    """A validator set change was rejected because one of its keys was already used."""


class ControlWarning(NamedTuple):
    """A bank's latest transaction of one kind of warning."""

    kind: str
    bank: str
    position: LedgerPosition


@dataclass(slots=True)
class LatePaymentSearch:
    """Finds the payments after a cut-off, and reuses the result for `SEARCH_INTERVAL_MS`."""

    _searched_ms: int = 0
    _payments: tuple[tuple[int, int], ...] = ()

    def find_payments(self, snapshot: ReadSnapshot) -> tuple[tuple[int, int], ...]:
        """Return each bank with the position of its last such payment in each period."""
        now_ms = snapshot.as_of.time_ms
        if abs(now_ms - self._searched_ms) >= SEARCH_INTERVAL_MS:
            self._payments = tuple(
                payment
                for period in _list_late_periods(snapshot, now_ms - REPORTED_MS)
                for payment in _iter_late_payments(snapshot, *period)
            )
            self._searched_ms = now_ms
        return self._payments


def list_control_warnings(
    snapshot: ReadSnapshot, search: LatePaymentSearch
) -> list[ControlWarning]:
    """Return the warnings of the last 24 hours. A shard has only those of its own banks."""
    start = find_last_position_before(snapshot, snapshot.as_of.time_ms - REPORTED_MS)
    warnings = snapshot.tables.controls.warnings.c
    recorded = select(warnings.kind, warnings.bank, func.max(warnings.position))
    recorded = recorded.where(warnings.position > start).group_by(warnings.kind, warnings.bank)
    latest = {(row[0], row[1]): row[2] for row in snapshot.connection.execute(recorded)}
    for bank_id, position in search.find_payments(snapshot):
        key = WarningKind.CUT_OFF.value, bank_id
        if position > latest.get(key, start):
            latest[key] = position
    return [
        ControlWarning(kind, bank.name, decode_position(position))
        for bank in snapshot.banks
        if snapshot.shard is None or bank.id in snapshot.shard
        for (kind, bank_id), position in sorted(latest.items(), key=lambda item: item[1])
        if bank_id == bank.id
    ]


def _list_late_periods(snapshot: ReadSnapshot, start_ms: int) -> list[tuple[str, int, int]]:
    """Return each (asset, interbank cut-off, next opening) that ends after `start_ms`."""
    days = snapshot.tables.queues.days.c
    query = select(days.asset, days.from_ms, days.open_ms, days.interbank_cutoff_ms, days.until_ms)
    query = query.where(
        days.until_ms > start_ms - CLOSED_MS_MAX, days.from_ms <= snapshot.as_of.time_ms
    )
    periods: list[tuple[str, int, int]] = []
    for day in snapshot.connection.execute(query.order_by(days.asset, days.from_ms)):
        parts = [(day.from_ms, day.until_ms)]
        if day.open_ms is not None:
            parts = [(day.from_ms, day.open_ms), (day.interbank_cutoff_ms, day.until_ms)]
        for from_ms, until_ms in parts:
            if periods and (periods[-1][0], periods[-1][2]) == (day.asset, from_ms):
                periods[-1] = day.asset, periods[-1][1], max(from_ms, until_ms)
            elif from_ms < until_ms:
                periods.append((day.asset, from_ms, until_ms))
    return [period for period in periods if period[2] > start_ms]


def _iter_late_payments(
    snapshot: ReadSnapshot, asset: str, from_ms: int, until_ms: int
) -> Iterator[tuple[int, int]]:
    """Yield a bank and the position of the last payment to another bank, within a period, from an
    account that the bank's root or settlement account had funded in that period.
    """
    tables = snapshot.tables
    start, end = (find_last_position_before(snapshot, time_ms) for time_ms in (from_ms, until_ms))
    asset_number = select(tables.assets.c.number).where(tables.assets.c.code == asset)
    funding, payout = tables.entries.alias().c, tables.entries.alias().c
    customer, payee = tables.accounts.alias().c, tables.accounts.alias().c
    for bank, own_numbers in _load_own_accounts(snapshot).items() if start < end else ():
        funded = (
            select(funding.other, funding.asset, func.min(funding.position).label("position"))
            .where(
                funding.account.in_(own_numbers),
                funding.asset == asset_number.scalar_subquery(),
                funding.position.between(start + 1, end),
                funding.amount_minor < 0,
                customer.number == funding.other,
                customer.participant == bank,
            )
            .group_by(funding.other, funding.asset)
            .subquery()
        ).c
        last_payout = select(func.max(payout.position)).where(
            payout.account == funded.other,
            payout.asset == funded.asset,
            payout.position.between(funded.position, end),
            payout.amount_minor < 0,
            payee.number == payout.other,
            payee.participant != bank,
        )
        if (position := snapshot.connection.scalar(last_payout)) is not None:
            yield bank, position


def _load_own_accounts(snapshot: ReadSnapshot) -> dict[int, set[int]]:
    """Return the internal numbers of each bank's root account and of its current or former
    settlement accounts.
    """
    accounts, roles = snapshot.tables.accounts.c, snapshot.tables.controls.bank_roles.c
    columns = select(accounts.participant, accounts.number)
    banks = [bank.id for bank in snapshot.banks]
    roots = columns.where(accounts.participant.in_(banks), accounts.serial == ROOT_SERIAL)
    holders = columns.where(accounts.account == roles.holder, roles.role == SETTLEMENT_ACCOUNT)
    own_accounts: dict[int, set[int]] = {}
    for bank, number in snapshot.connection.execute(roots.union(holders)):
        own_accounts.setdefault(bank, set()).add(number)
    return own_accounts
