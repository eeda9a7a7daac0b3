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
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.projection.controls import NO_ROWS, decode_rows
from tallystick.services.books.queries.active_limits import last_position
from tallystick.services.books.queries.name_lookup import (
    assets_by_code,
    parties_by_account,
    require_readable_account,
    tier_at,
)
from tallystick.services.books.queries.versions import (
    ControlQuery,
    in_force,
    of_visible_banks,
    versions_page,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Asset, Page, Party
from tallystick.services.books.visibility import ControlDetail, Viewer


@dataclass(frozen=True, slots=True)
class SetChange:
    """The change that produced a set of limit rows."""

    place: Place
    time_ms: int
    actor: Party
    rows_before: tuple[LimitRow, ...]


@dataclass(frozen=True, slots=True)
class KnownLimitSet:
    """The limit rows of the network or a bank for one asset and one tier or account."""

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

    place: Place
    time_ms: int
    participant: int
    role: str
    holder: bytes | None
    holder_before: bytes | None
    is_current: bool


def limit_sets_in_force(
    look: ReadSnapshot, viewer: Viewer, wanted: ControlQuery
) -> Page[KnownLimitSet]:
    """Return one page of the limit sets in force that have rows, most recently changed first.

    A customer gets all sets in one page, in an order that does not depend on their changes.

    Raises:
        Refused: FOREIGN_ACCOUNT if the query names an account that the viewer may not read.
    """
    table = look.tables.controls.limit_sets
    conditions = [*_filters(look, viewer, wanted), in_force(look, table)]
    if viewer.is_customer:
        return Page(_customers_sets(look, viewer, conditions), look.as_of, None)
    conditions += [_visible(look, viewer), table.c.limit_rows != NO_ROWS]
    rows, following = versions_page(look, table, conditions, wanted)
    return Page(_sets(look, rows), look.as_of, following)


def limit_set_history(
    look: ReadSnapshot, viewer: Viewer, wanted: ControlQuery
) -> Page[KnownLimitSet]:
    """Return one page of the changes to limit sets, newest first. A customer sees none."""
    conditions = [*_filters(look, viewer, wanted), _visible(look, viewer)]
    rows, following = versions_page(look, look.tables.controls.limit_sets, conditions, wanted)
    return Page(_sets(look, rows), look.as_of, following)


def bank_roles(look: ReadSnapshot, viewer: Viewer, bank: int) -> dict[str, Party]:
    """Return the current holder of each of a bank's roles, or nothing if they are hidden."""
    if not viewer.may_see_controls(ControlDetail.HIDDEN_ROWS, bank):
        return {}
    roles = look.tables.controls.bank_roles.c
    own = select(roles.role, roles.holder).where(
        roles.bank == bank, roles.position <= last_position(look)
    )
    held = dict(look.connection.execute(own.order_by(roles.position)).all())
    people = parties_by_account(look, filter(None, held.values()))
    return {role: people[holder] for role, holder in sorted(held.items()) if holder is not None}


def bank_role_history(
    look: ReadSnapshot, viewer: Viewer, wanted: ControlQuery
) -> Page[BankRoleChange]:
    """Return one page of the changes to the visible banks' roles, newest first."""
    table = look.tables.controls.bank_roles
    roles, conditions = table.c, [of_visible_banks(viewer, ControlDetail.HIDDEN_ROWS, table)]
    if wanted.bank is not None:
        conditions.append(roles.bank == wanted.bank)
    rows, following = versions_page(look, table, conditions, wanted)
    changes = []
    for row in rows:
        same = select(roles.holder).filter_by(bank=row.bank, role=row.role).limit(1)
        earlier = same.where(roles.position < row.position).order_by(roles.position.desc())
        later = same.where(roles.position.between(row.position + 1, last_position(look)))
        holders = row.holder, look.connection.scalar(earlier)
        is_current = look.connection.execute(later).first() is None
        place = place_at(row.position)
        changes.append(BankRoleChange(place, row.time_ms, row.bank, row.role, *holders, is_current))
    return Page(tuple(changes), look.as_of, following)


def _visible(look: ReadSnapshot, viewer: Viewer) -> ColumnElement[bool]:
    table = look.tables.controls.limit_sets
    if not viewer.may_see_controls(ControlDetail.HIDDEN_ROWS, viewer.bank):
        return false()
    return or_(table.c.bank.is_(None), of_visible_banks(viewer, ControlDetail.HIDDEN_ROWS, table))


def _filters(look: ReadSnapshot, viewer: Viewer, wanted: ControlQuery) -> list[ColumnElement[bool]]:
    sets, found = look.tables.controls.limit_sets.c, []
    if wanted.account is not None:
        require_readable_account(look, viewer, wanted.account)
        found.append(_applying_to(look, [wanted.account]))
    if wanted.bank is not None:
        found.append(or_(sets.bank.is_(None), sets.bank == wanted.bank))
    if wanted.asset is not None:
        found.append(sets.asset == wanted.asset)
    return found


def _applying_to(look: ReadSnapshot, names: Sequence[bytes]) -> ColumnElement[bool]:
    """Return a SQL condition for the sets that apply to any of these accounts."""
    sets, accounts = look.tables.controls.limit_sets.c, look.tables.accounts.c
    known = select(accounts.participant, tier_at(look)).where(
        accounts.account.in_(names), accounts.participant.is_not(None)
    )
    of_tiers = (
        and_(sets.account.is_(None), sets.tier == tier, or_(sets.bank.is_(None), sets.bank == bank))
        for bank, tier in look.connection.execute(known.distinct())
    )
    return or_(sets.account.in_(names), *of_tiers)


def _customers_sets(
    look: ReadSnapshot, viewer: Viewer, conditions: Sequence[ColumnElement[bool]]
) -> tuple[KnownLimitSet, ...]:
    table = look.tables.controls.limit_sets
    own = [
        each
        for each in sorted(viewer.accounts)
        if viewer.may_see_controls(ControlDetail.VISIBLE_ROWS, None, each)
    ]
    rows = look.connection.execute(select(table).where(*conditions, _applying_to(look, own))).all()
    codes = assets_by_code(look, (row.asset for row in rows))
    found = [
        _set(row, codes[row.asset], visible, None)
        for row in rows
        if (visible := tuple(each for each in decode_rows(row.limit_rows) if each.visible))
    ]
    return tuple(
        sorted(
            found,
            key=lambda s: (
                s.asset.code,
                s.source,
                s.participant or 0,
                s.tier or 0,
                s.account or b"",
            ),
        )
    )


def _sets(look: ReadSnapshot, rows: Sequence[Any]) -> tuple[KnownLimitSet, ...]:
    people = parties_by_account(look, (row.actor for row in rows))
    codes = assets_by_code(look, (row.asset for row in rows))
    return tuple(
        _set(
            row,
            codes[row.asset],
            decode_rows(row.limit_rows),
            SetChange(
                place_at(row.position), row.time_ms, people[row.actor], decode_rows(row.rows_before)
            ),
        )
        for row in rows
    )


def _set(
    row: Any, asset: Asset, rows: tuple[LimitRow, ...], change: SetChange | None
) -> KnownLimitSet:
    if row.account is not None:
        return KnownLimitSet(Source.ACCOUNT, row.bank, asset, None, row.account, rows, change)
    source = Source.NETWORK if row.bank is None else Source.BANK
    return KnownLimitSet(source, row.bank, asset, row.tier, None, rows, change)
