"""Queries for the limit rows in force, the history of their changes, and each bank's roles.

A bank sees the network's rows and its own. A customer sees only the visible rows that apply to one
of their accounts, and not when or by whom they were set, which would reveal a hidden change.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import ColumnElement, and_, false, or_, select

from tallystick.contracts.aml.measures import Source
from tallystick.network.wire.transactions.controls import LimitRow
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.queries.name_lookup import (
    load_assets_by_code,
    load_parties_by_account,
    require_readable_account,
    tier_expression,
)
from tallystick.services.database.queries.payee_names import attach_payee_names
from tallystick.services.database.queries.versions import (
    ControlQuery,
    fetch_versions_page,
    in_force_condition,
    visible_banks_condition,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.controls import NO_ROWS, decode_rows
from tallystick.services.database.view_models import Asset, Page, Party
from tallystick.services.database.visibility import ControlDetail, Viewer


@dataclass(frozen=True, slots=True)
class SetChange:
    """The change that produced a set of limits."""

    place: LedgerPosition
    time_ms: int
    actor: Party
    rows_before: tuple[LimitRow, ...]


@dataclass(frozen=True, slots=True)
class IndexedLimitSet:
    """The limits that the network or a bank has set for one asset and one tier or account."""

    source: Source
    participant: int | None
    """The bank that set the rows, or None for the network."""
    asset: Asset
    tier: int | None
    account: bytes | None
    rows: tuple[LimitRow, ...]
    change: SetChange | None
    """None for a customer."""


@dataclass(frozen=True, slots=True)
class BankRoleChange:
    """An assignment of a bank's role. A holder is None while the role is vacant."""

    place: LedgerPosition
    time_ms: int
    participant: int
    role: str
    holder: bytes | None
    holder_before: bytes | None
    is_current: bool


def list_active_limit_sets(
    snapshot: ReadSnapshot, viewer: Viewer, query: ControlQuery
) -> Page[IndexedLimitSet]:
    """Return one page of the limit sets in force that have rows, most recently changed first.

    A customer gets all sets in one page, in an order that does not depend on their changes.

    Raises:
        Refused: FOREIGN_ACCOUNT if the query names an account that the viewer may not read.
    """
    table = snapshot.tables.controls.limit_sets
    conditions = [*_filter_conditions(snapshot, viewer, query), in_force_condition(snapshot, table)]
    if viewer.is_customer:
        return Page(_list_customer_limit_sets(snapshot, viewer, conditions), snapshot.as_of, None)
    conditions += [_visibility_condition(snapshot, viewer), table.c.limit_rows != NO_ROWS]
    rows, next_cursor = fetch_versions_page(snapshot, table, conditions, query)
    return Page(_build_limit_sets(snapshot, viewer, rows), snapshot.as_of, next_cursor)


def list_limit_set_changes(
    snapshot: ReadSnapshot, viewer: Viewer, query: ControlQuery
) -> Page[IndexedLimitSet]:
    """Return one page of the changes to limit sets, newest first. A customer sees none."""
    conditions = [
        *_filter_conditions(snapshot, viewer, query),
        _visibility_condition(snapshot, viewer),
    ]
    rows, next_cursor = fetch_versions_page(
        snapshot, snapshot.tables.controls.limit_sets, conditions, query
    )
    return Page(_build_limit_sets(snapshot, viewer, rows), snapshot.as_of, next_cursor)


def get_bank_role_holders(snapshot: ReadSnapshot, viewer: Viewer, bank: int) -> dict[str, Party]:
    """Return the current holder of each of a bank's roles, or nothing if they are hidden."""
    if not viewer.can_see_controls(ControlDetail.HIDDEN_ROWS, bank):
        return {}
    roles = snapshot.tables.controls.bank_roles.c
    query = select(roles.role, roles.holder).where(
        roles.bank == bank, roles.position <= snapshot.last_position
    )
    holder_by_role = dict(snapshot.connection.execute(query.order_by(roles.position)).all())
    parties = load_parties_by_account(snapshot, filter(None, holder_by_role.values()))
    return {
        role: parties[holder]
        for role, holder in sorted(holder_by_role.items())
        if holder is not None
    }


def list_bank_role_changes(
    snapshot: ReadSnapshot, viewer: Viewer, query: ControlQuery
) -> Page[BankRoleChange]:
    """Return one page of the changes to the visible banks' roles, newest first."""
    table = snapshot.tables.controls.bank_roles
    roles = table.c
    conditions = [visible_banks_condition(viewer, ControlDetail.HIDDEN_ROWS, table)]
    if query.bank is not None:
        conditions.append(roles.bank == query.bank)
    rows, next_cursor = fetch_versions_page(snapshot, table, conditions, query)
    changes = []
    for row in rows:
        same_role = select(roles.holder).filter_by(bank=row.bank, role=row.role).limit(1)
        previous_query = same_role.where(roles.position < row.position).order_by(
            roles.position.desc()
        )
        next_query = same_role.where(
            roles.position.between(row.position + 1, snapshot.last_position)
        )
        previous_holder = snapshot.connection.scalar(previous_query)
        is_current = snapshot.connection.execute(next_query).first() is None
        position = decode_position(row.position)
        changes.append(
            BankRoleChange(
                position, row.time_ms, row.bank, row.role, row.holder, previous_holder, is_current
            )
        )
    return Page(tuple(changes), snapshot.as_of, next_cursor)


def _visibility_condition(snapshot: ReadSnapshot, viewer: Viewer) -> ColumnElement[bool]:
    table = snapshot.tables.controls.limit_sets
    if not viewer.can_see_controls(ControlDetail.HIDDEN_ROWS, viewer.bank):
        return false()
    return or_(
        table.c.bank.is_(None), visible_banks_condition(viewer, ControlDetail.HIDDEN_ROWS, table)
    )


def _filter_conditions(
    snapshot: ReadSnapshot, viewer: Viewer, query: ControlQuery
) -> list[ColumnElement[bool]]:
    sets, conditions = snapshot.tables.controls.limit_sets.c, []
    if query.account is not None:
        require_readable_account(snapshot, viewer, query.account)
        conditions.append(_applicable_sets_condition(snapshot, [query.account]))
    if query.bank is not None:
        conditions.append(or_(sets.bank.is_(None), sets.bank == query.bank))
    if query.asset is not None:
        conditions.append(sets.asset == query.asset)
    return conditions


def _applicable_sets_condition(
    snapshot: ReadSnapshot, account_ids: Sequence[bytes]
) -> ColumnElement[bool]:
    sets, accounts = snapshot.tables.controls.limit_sets.c, snapshot.tables.accounts.c
    query = select(accounts.participant, tier_expression(snapshot)).where(
        accounts.account.in_(account_ids), accounts.participant.is_not(None)
    )
    tier_conditions = (
        and_(sets.account.is_(None), sets.tier == tier, or_(sets.bank.is_(None), sets.bank == bank))
        for bank, tier in snapshot.connection.execute(query.distinct())
    )
    return or_(sets.account.in_(account_ids), *tier_conditions)


def _list_customer_limit_sets(
    snapshot: ReadSnapshot, viewer: Viewer, conditions: Sequence[ColumnElement[bool]]
) -> tuple[IndexedLimitSet, ...]:
    table = snapshot.tables.controls.limit_sets
    visible_accounts = [
        account_id
        for account_id in sorted(viewer.accounts)
        if viewer.can_see_controls(ControlDetail.VISIBLE_ROWS, None, account_id)
    ]
    rows = snapshot.connection.execute(
        select(table).where(*conditions, _applicable_sets_condition(snapshot, visible_accounts))
    ).all()
    assets = load_assets_by_code(snapshot, (row.asset for row in rows))
    limit_sets = []
    for row in rows:
        limit_rows = decode_rows(row.limit_rows)
        visible_rows = tuple(limit_row for limit_row in limit_rows if limit_row.visible)
        if visible_rows:
            limit_sets.append(_build_limit_set(row, assets[row.asset], visible_rows, change=None))
    limit_sets.sort(
        key=lambda limit_set: (
            limit_set.asset.code,
            limit_set.source,
            limit_set.participant or 0,
            limit_set.tier or 0,
            limit_set.account or b"",
        )
    )
    return tuple(limit_sets)


def _build_limit_sets(
    snapshot: ReadSnapshot, viewer: Viewer, rows: Sequence[Any]
) -> tuple[IndexedLimitSet, ...]:
    parties = load_parties_by_account(snapshot, (row.actor for row in rows))
    parties = attach_payee_names(snapshot, viewer, parties)
    assets = load_assets_by_code(snapshot, (row.asset for row in rows))
    return tuple(
        _build_limit_set(
            row,
            assets[row.asset],
            decode_rows(row.limit_rows),
            SetChange(
                decode_position(row.position),
                row.time_ms,
                parties[row.actor],
                decode_rows(row.rows_before),
            ),
        )
        for row in rows
    )


def _build_limit_set(
    row: Any, asset: Asset, rows: tuple[LimitRow, ...], change: SetChange | None
) -> IndexedLimitSet:
    if row.account is not None:
        return IndexedLimitSet(Source.ACCOUNT, row.bank, asset, None, row.account, rows, change)
    source = Source.NETWORK if row.bank is None else Source.BANK
    return IndexedLimitSet(source, row.bank, asset, row.tier, None, rows, change)
