"""Builds the index ranges that payment and history queries scan.

Entries are ordered by (account, asset, position), so an account has one range for each asset that
it has used. Payments are ordered by position. Unsettled payments have small partial indexes by
reason, payer and payee.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

from sqlalchemy import (
    ColumnElement,
    FromClause,
    Select,
    Table,
    and_,
    any_,
    bindparam,
    case,
    func,
    literal_column,
    not_,
    or_,
    select,
)
from sqlalchemy.dialects.postgresql import array

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.transactions import Issue
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.database.queries.index_scan import IndexRange
from tallystick.services.database.queries.name_lookup import asset_exists, lookup_asset_number
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import ATTEST, NO_ASSET, REMOVAL_KINDS, Tables

Conditions = Sequence[ColumnElement[bool]]
ISSUE: Final = NUMBER_BY_KIND[Issue]
"""Transaction kind of an issuance. It has no payer entry because no balance is debited."""
PAYER: Final = 0
PAYEE: Final = 1
"""The two sides of a payment, which `entries.side` adds to twice the leg."""


def list_assets_with_entries(snapshot: ReadSnapshot, account: int) -> list[int]:
    """Return the numbers of the assets in which an account has entries.

    Includes `NO_ASSET` if the account has used an invalid asset code. Costs one index seek per
    asset, regardless of the number of entries.
    """
    query = _select_account_assets(snapshot.tables.entries)
    return list(snapshot.connection.scalars(query, {"account": account}))


def entry_join_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return the SQL condition that looks up the row of an entry's leg in `payments`."""
    entries, payments = snapshot.tables.entries.c, snapshot.tables.payments.c
    leg = entries.side.bitwise_rshift(literal_column("1"))
    if snapshot.connection.dialect.name != "postgresql":
        return and_(payments.position == entries.position, payments.leg == leg)
    # ANY rules out hash and merge joins, which read all payments for a page of a busy account.
    is_same_position = payments.position == any_(array([entries.position]))
    # With `=`, the planner expects one entry in 200 to match, and sorts a whole range for one page.
    return and_(is_same_position, payments.leg.between(leg, leg))


def payer_entry_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition for the entries on the payer's side of a leg."""
    # PostgreSQL would underestimate `= PAYER` as it does `=` in `entry_join_condition`.
    return snapshot.tables.entries.c.side.bitwise_and(literal_column("1")) != PAYEE


def iter_entry_ranges(
    snapshot: ReadSnapshot, account: int, asset: str | None, conditions: Conditions
) -> Iterator[IndexRange]:
    """Yield one index range of the account's entries per asset, or only the range for `asset`."""
    entries = snapshot.tables.entries
    payments = snapshot.tables.payments.c
    asset_filter = None
    filters = list(conditions)
    if asset is not None:
        asset_filter = lookup_asset_number(snapshot, asset)
        if not asset_exists(snapshot, asset_filter):
            # Entries for an asset that does not exist are stored under `NO_ASSET`.
            filters.append(payments.asset == asset_filter)
            asset_filter = NO_ASSET
    joined = entries.join(snapshot.tables.payments, entry_join_condition(snapshot))
    for held_asset in list_assets_with_entries(snapshot, account):
        if asset_filter in (None, held_asset):
            in_range = and_(entries.c.account == account, entries.c.asset == held_asset)
            yield IndexRange(
                statement=_select_entry_rows(snapshot, joined).where(in_range, *filters),
                scanned_positions=select(entries.c.position).where(in_range),
                position=entries.c.position,
                is_filtered=bool(filters),
            )


def counterparty_index_range(
    snapshot: ReadSnapshot, counterparty: int, conditions: Conditions
) -> IndexRange:
    """Return the range of a shard's settled entries whose counterparty is in another shard."""
    entries = snapshot.tables.entries
    in_range = entries.c.other == counterparty
    joined = entries.join(snapshot.tables.payments, entry_join_condition(snapshot))
    return IndexRange(
        statement=_select_entry_rows(snapshot, joined).where(
            in_range, settled_condition(snapshot), *conditions
        ),
        scanned_positions=select(entries.c.position).where(in_range),
        position=entries.c.position,
        is_filtered=True,
    )


def payment_index_range(
    snapshot: ReadSnapshot, index_conditions: Conditions, conditions: Conditions
) -> IndexRange:
    """Return a database index range to scan for payments, including those that moved no money, such
    as rejected ones.

    `index_conditions` holds the conditions that an index covers, and `conditions` those checked on
    each row.
    """
    payments = snapshot.tables.payments
    query = _select_payments(snapshot.tables)
    return IndexRange(
        statement=query.where(*index_conditions, *conditions),
        scanned_positions=select(payments.c.position).where(*index_conditions),
        position=payments.c.position,
        is_filtered=bool(conditions),
        is_scattered=bool(index_conditions),
    )


@lru_cache(maxsize=4)
def select_legs_by_position(tables: Tables) -> Select[Any]:
    """Build the query for the legs of the payments at the parameter `positions`."""
    payments = tables.payments.c
    is_listed = payments.position.in_(bindparam("positions", expanding=True))
    return _select_payments(tables).where(is_listed).order_by(payments.leg)


def _select_payments(tables: Tables) -> Select[Any]:
    return _select_payment_rows(tables, tables.payments, tables.payments.c.payer.label("side"))


def payment_side_index_range(
    snapshot: ReadSnapshot, side: int, index_conditions: Conditions, conditions: Conditions
) -> IndexRange:
    """Return a database index range that lists payments as account history entries, from either the
    payer's or the payee's side. It spans all accounts, in ledger order.

    The rows come from the payments table. Only the balance comes from `entries`, with one seek per
    returned row, because a join would make PostgreSQL read all entries first.
    """
    payments = snapshot.tables.payments.c
    is_issue = payments.kind == ISSUE
    is_settled = settled_condition(snapshot)
    is_payer_side = side == PAYER
    account = payments.payer if is_payer_side else payments.payee
    counterparty = payments.payee if is_payer_side else case((is_issue, None), else_=payments.payer)
    is_paid = and_(is_settled, payments.payee.is_not(None))
    has_entry = or_(not_(is_issue), not_(is_settled)) if is_payer_side else is_paid
    debit_minor = func.coalesce(payments.payer_minor, -payments.amount_minor)
    moved_minor = debit_minor if is_payer_side else payments.amount_minor
    entry_side = payments.leg + payments.leg + literal_column(str(side))
    entries = snapshot.tables.entries.c
    balance = select(entries.balance_minor).where(
        entries.account == account,
        entries.asset.in_((payments.asset, literal_column(str(NO_ASSET)))),
        entries.position == payments.position,
        entries.side == entry_side,
    )
    columns: tuple[ColumnElement[Any], ...] = (
        account.label("account"),
        entry_side.label("side"),
        counterparty.label("other"),
        moved_minor.label("moved_minor"),
        balance.scalar_subquery().label("balance_minor"),
    )
    return IndexRange(
        statement=_select_payment_rows(snapshot.tables, snapshot.tables.payments, *columns).where(
            *index_conditions, payments.asset.is_not(None), has_entry, *conditions
        ),
        scanned_positions=select(payments.position).where(*index_conditions),
        position=payments.position,
        is_filtered=bool(conditions),
        is_scattered=bool(index_conditions),
    )


def unsettled_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return the predicate of the partial indexes on unsettled payments.

    It must match the index definition exactly, or the database will not use the indexes.
    """
    return snapshot.tables.payments.c.reason != literal_column("0")


def issuance_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return the SQL condition that selects asset issuances. It matches the predicate of their
    partial index exactly, so that the database uses that index.
    """
    return snapshot.tables.payments.c.kind == literal_column(str(ISSUE))


def administrative_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return the predicate of the partial index on administrative transactions."""
    payments = snapshot.tables.payments.c
    return and_(payments.asset.is_(None), payments.kind != literal_column(str(ATTEST)))


def seizure_or_redemption_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return the predicate of the partial index on seizures and redemptions."""
    return snapshot.tables.payments.c.kind.in_(
        [literal_column(str(kind)) for kind in REMOVAL_KINDS]
    )


def list_distinct_reasons(snapshot: ReadSnapshot) -> list[int]:
    """Return the distinct reason codes of all unsettled payments."""
    query = _select_distinct(snapshot.tables.payments.c.reason, unsettled_condition(snapshot))
    return list(snapshot.connection.scalars(query))


def bank_condition(
    snapshot: ReadSnapshot, number: ColumnElement[int], bank: int
) -> ColumnElement[bool]:
    """Return a SQL condition that the account with this internal number belongs to `bank`.

    It costs one seek per row. With EXISTS, PostgreSQL would first read all of the bank's accounts.
    """
    accounts = snapshot.tables.accounts.alias()
    participant = select(accounts.c.participant).where(accounts.c.number == number)
    return participant.scalar_subquery() == bank


def settled_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    return snapshot.tables.payments.c.status == int(Status.SETTLED)


@lru_cache(maxsize=2)
def _select_account_assets(entries: Table) -> Select[Any]:
    return _select_distinct(entries.c.asset, entries.c.account == bindparam("account"))


def _select_distinct(column: ColumnElement[int], condition: ColumnElement[bool]) -> Select[Any]:
    """Build a query for the distinct values of an indexed column, with one seek per value.

    DISTINCT would read the whole range.
    """
    values_cte = (
        select(func.min(column).label("value")).where(condition).cte("found", recursive=True)
    )
    next_value = (
        select(func.min(column)).where(condition, column > values_cte.c.value).scalar_subquery()
    )
    values_cte = values_cte.union_all(select(next_value).where(values_cte.c.value.is_not(None)))
    return select(values_cte.c.value).where(values_cte.c.value.is_not(None))


def _select_entry_rows(snapshot: ReadSnapshot, source: FromClause) -> Select[Any]:
    entries = snapshot.tables.entries.c
    columns: Iterable[ColumnElement[Any]] = (
        entries.account,
        entries.side,
        entries.other,
        entries.amount_minor.label("moved_minor"),
        entries.balance_minor,
    )
    return _select_payment_rows(snapshot.tables, source, *columns)


def _select_payment_rows(
    tables: Tables, source: FromClause, *extra_columns: ColumnElement[Any]
) -> Select[Any]:
    payments, blocks = tables.payments.c, tables.blocks
    return select(
        payments.position,
        payments.kind,
        payments.payer,
        payments.payee,
        payments.asset,
        payments.amount_minor,
        payments.status,
        payments.reason,
        payments.cause,
        payments.id,
        payments.findings,
        payments.request,
        payments.leg,
        blocks.c.time_ms,
        *extra_columns,
    ).select_from(source.outerjoin(blocks, blocks.c.height == height_expression(payments.position)))
