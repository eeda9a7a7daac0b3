"""Queries for restrictions and their history, and for the customers that they can apply to.

A customer is a group of accounts that a bank has linked on the ledger. Only an account's bank and
the supervisor see its restrictions and links. For any other viewer every result is empty, whether
or not one exists.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from sqlalchemy import ColumnElement, and_, func, literal_column, or_, select

from tallystick.network.wire.transactions import Restrict, Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.queries.name_lookup import (
    bank_name,
    load_assets_by_code,
    load_parties_by_account,
    lookup_account_bank,
    require_readable_account,
)
from tallystick.services.database.queries.payee_names import attach_payee_names
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.queries.restriction_lookup import (
    reference_condition,
)
from tallystick.services.database.queries.versions import (
    ControlQuery,
    fetch_versions_page,
    in_force_condition,
    visible_banks_condition,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Asset, Page, Party
from tallystick.services.database.visibility import ControlDetail, Viewer
from tallystick.services.sql.batches import batched

_ACCOUNT_BYTES: Final = 20


class RestrictionCause(StrEnum):
    """What last changed a restriction."""

    RESTRICT = "restrict"
    SCREENING_HIT = "screening_hit"
    SEIZURE = "seizure"


_CAUSES: Final = {
    NUMBER_BY_KIND[Restrict]: RestrictionCause.RESTRICT,
    NUMBER_BY_KIND[Seize]: RestrictionCause.SEIZURE,
}


@dataclass(frozen=True, slots=True)
class IndexedRestriction:
    """The state of a restriction after a change. `flags` is empty if the restriction was lifted."""

    place: LedgerPosition
    time_ms: int
    cause: RestrictionCause
    actor: Party | None
    """The account that signed the change, or None for a screening hit."""
    participant: int
    bank: str
    customer: bytes | None
    """The customer's pseudonym, if the restriction is on a whole customer."""
    accounts: tuple[bytes, ...]
    """The accounts that it applies to."""
    by_authority: bool
    reference: bytes
    flags: RestrictionFlag
    flags_before: RestrictionFlag
    asset: Asset | None
    amount_minor: int
    """The blocked amount, if `asset` is set."""
    payee: Party | None
    """For a screening hit, the payee of the rejected payment."""


@dataclass(frozen=True, slots=True)
class Customer:
    """A bank's customer."""

    bank: int
    pseudonym: bytes
    accounts: tuple[bytes, ...]
    """In the order in which they were linked."""


def find_customer(snapshot: ReadSnapshot, viewer: Viewer, account: bytes) -> Customer | None:
    """Return an account's customer, or None if it has none or the viewer may not know."""
    links = snapshot.tables.controls.customers.c
    link = snapshot.connection.execute(
        select(links.bank, links.customer).where(
            links.account == account, links.position <= snapshot.last_position
        )
    ).one_or_none()
    if link is None:
        return None
    accounts = list_linked_accounts(snapshot, viewer, link.bank, link.customer)
    return Customer(link.bank, link.customer, accounts) if accounts else None


def list_linked_accounts(
    snapshot: ReadSnapshot, viewer: Viewer, bank: int, pseudonym: bytes
) -> tuple[bytes, ...]:
    """Return a customer's accounts in the order of linking, or none if the viewer may not know."""
    if not viewer.can_see_controls(ControlDetail.CUSTOMERS, bank):
        return ()
    links = snapshot.tables.controls.customers.c
    conditions = (
        links.bank == bank,
        links.customer == pseudonym,
        links.position <= snapshot.last_position,
    )
    query = select(links.account).where(*conditions).order_by(links.position, links.account)
    return tuple(snapshot.connection.scalars(query))


def list_active_restrictions(
    snapshot: ReadSnapshot, viewer: Viewer, query: ControlQuery, *conditions: ColumnElement[bool]
) -> Page[IndexedRestriction]:
    """Return one page of the restrictions in force, most recently changed first.

    Raises:
        Refused: FOREIGN_ACCOUNT if the query names an account that the viewer may not read.
    """
    table = snapshot.tables.controls.restrictions
    return _fetch_restriction_page(
        snapshot,
        viewer,
        query,
        [in_force_condition(snapshot, table), table.c.flags != 0, *conditions],
    )


def find_active_restrictions(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, references: Iterable[bytes]
) -> tuple[IndexedRestriction, ...]:
    """Return an account's own restrictions with these references, most recently changed first."""
    require_readable_account(snapshot, viewer, account)
    bank = lookup_account_bank(snapshot, account)
    if bank is None or not viewer.can_see_controls(ControlDetail.RESTRICTIONS, bank):
        return ()
    table, blocks = snapshot.tables.controls.restrictions, snapshot.tables.blocks.c
    time_ms = select(blocks.time_ms).where(blocks.height == height_expression(table.c.position))
    query = select(table, time_ms.label("time_ms"))
    query = query.where(in_force_condition(snapshot, table), table.c.flags != 0)
    rows = [
        row
        for batch in batched(set(references))
        for row in snapshot.connection.execute(
            query.where(reference_condition(table, bank, account, batch))
        )
    ]
    rows.sort(key=lambda row: (-row.position, row.step))
    return _build_restrictions(snapshot, viewer, rows)


def list_restriction_history(
    snapshot: ReadSnapshot, viewer: Viewer, query: ControlQuery, *conditions: ColumnElement[bool]
) -> Page[IndexedRestriction]:
    """Return one page of the changes to restrictions, newest first."""
    return _fetch_restriction_page(snapshot, viewer, query, [*conditions])


def sum_active_restrictions(
    snapshot: ReadSnapshot, viewer: Viewer, query: ControlQuery, *conditions: ColumnElement[bool]
) -> tuple[int, dict[Asset, int]]:
    """Return the number of matching restrictions in force, and the amounts that they block."""
    table = snapshot.tables.controls.restrictions
    # A reviewer can block any amount, and SQLite fails on a sum beyond 64 bits.
    halves = table.c.amount_minor.op(">>")(literal_column("32")), table.c.amount_minor % 2**32
    statement = select(table.c.asset, func.count(), *map(func.sum, halves))
    statement = statement.where(
        in_force_condition(snapshot, table), table.c.flags != 0, *conditions
    )
    statement = statement.where(*_build_query_conditions(snapshot, viewer, query))
    rows = snapshot.connection.execute(
        statement.group_by(table.c.asset).order_by(table.c.asset)
    ).all()
    totals = {code: (int(high) << 32) + int(low) for code, _, high, low in rows}
    assets = load_assets_by_code(snapshot, totals)
    amounts = {assets[code]: total for code, total in totals.items() if total and code in assets}
    return sum(count for _, count, _, _ in rows), amounts


def match_restrictions(
    snapshot: ReadSnapshot, accounts: Collection[bytes], references: Collection[bytes]
) -> ColumnElement[bool]:
    """Select the restrictions on these accounts or their customers, or with these references."""
    rows, links = snapshot.tables.controls.restrictions.c, snapshot.tables.controls.customers.c
    customers = select(links.customer).where(links.account.in_(accounts))
    return or_(
        rows.subject.in_(accounts), rows.subject.in_(customers), rows.reference.in_(references)
    )


def count_restrictions_by_bank(snapshot: ReadSnapshot, viewer: Viewer) -> dict[int, int]:
    """Return the number of restrictions in force at each visible bank that has any."""
    table = snapshot.tables.controls.restrictions
    is_visible = visible_banks_condition(viewer, ControlDetail.RESTRICTIONS, table)
    count_query = select(table.c.bank, func.count()).group_by(table.c.bank)
    rows = snapshot.connection.execute(
        count_query.where(is_visible, in_force_condition(snapshot, table), table.c.flags != 0)
    )
    return dict(rows.all())


def _fetch_restriction_page(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    query: ControlQuery,
    conditions: list[ColumnElement[bool]],
) -> Page[IndexedRestriction]:
    table = snapshot.tables.controls.restrictions
    conditions += _build_query_conditions(snapshot, viewer, query)
    rows, next_cursor = fetch_versions_page(snapshot, table, conditions, query)
    return Page(_build_restrictions(snapshot, viewer, rows), snapshot.as_of, next_cursor)


def _build_query_conditions(
    snapshot: ReadSnapshot, viewer: Viewer, query: ControlQuery
) -> list[ColumnElement[bool]]:
    table = snapshot.tables.controls.restrictions
    conditions = [visible_banks_condition(viewer, ControlDetail.RESTRICTIONS, table)]
    if query.bank is not None:
        conditions.append(table.c.bank == query.bank)
    if query.account is not None:
        require_readable_account(snapshot, viewer, query.account)
        subjects = [table.c.subject == query.account]
        if (customer := find_customer(snapshot, viewer, query.account)) is not None:
            subjects.append(
                and_(table.c.subject == customer.pseudonym, table.c.bank == customer.bank)
            )
        conditions.append(or_(*subjects))
    return conditions


def _build_restrictions(
    snapshot: ReadSnapshot, viewer: Viewer, rows: Sequence[Any]
) -> tuple[IndexedRestriction, ...]:
    parties = load_parties_by_account(
        snapshot, (account for row in rows for account in (row.actor, row.creditor))
    )
    parties = attach_payee_names(snapshot, viewer, parties)
    assets = load_assets_by_code(snapshot, (row.asset for row in rows))
    restrictions = []
    for row in rows:
        customer = None if len(row.subject) == _ACCOUNT_BYTES else row.subject
        if customer:
            accounts = list_linked_accounts(snapshot, viewer, row.bank, customer)
        else:
            accounts = (row.subject,)
        restrictions.append(
            IndexedRestriction(
                place=decode_position(row.position),
                time_ms=row.time_ms,
                cause=_CAUSES.get(row.kind, RestrictionCause.SCREENING_HIT),
                actor=parties[row.actor] if row.kind in _CAUSES else None,
                participant=row.bank,
                bank=bank_name(snapshot, row.bank),
                customer=customer,
                accounts=accounts,
                by_authority=row.by_authority,
                reference=row.reference,
                flags=RestrictionFlag(row.flags),
                flags_before=RestrictionFlag(row.flags_before),
                asset=assets.get(row.asset),
                amount_minor=row.amount_minor,
                payee=parties.get(row.creditor),
            )
        )
    return tuple(restrictions)
