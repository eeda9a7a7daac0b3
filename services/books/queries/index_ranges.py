"""Builds the index ranges that payment and history queries scan.

Entries are ordered by (account, asset, position), so an account has one range for each asset that
it has used. Payments are ordered by position. Unsettled payments have small partial indexes by
reason, payer and payee.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from sqlalchemy import (
    ColumnElement,
    FromClause,
    Select,
    and_,
    case,
    func,
    literal_column,
    not_,
    or_,
    select,
)

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.transactions import Issue
from tallystick.network.wire.transactions.codec import NUMBER_OF
from tallystick.services.books.projection.writer_cache import NO_ASSET
from tallystick.services.books.queries.index_scan import IndexRange
from tallystick.services.books.queries.name_lookup import asset_exists, asset_number
from tallystick.services.books.queries.periods import height_in
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.tables import REMOVAL_KINDS

Conditions = Sequence[ColumnElement[bool]]
ISSUE: Final = NUMBER_OF[Issue]
"""Transaction kind of an issuance. It has no payer entry because no balance is debited."""
PAYER: Final = 0
PAYEE: Final = 1
"""The two sides of a payment, which `entries.side` adds to twice the leg."""


def assets_held(look: ReadSnapshot, account: int) -> list[int]:
    """Return the numbers of the assets in which an account has entries.

    Includes `NO_ASSET` if the account has used an invalid asset code. Costs one index seek per
    asset, regardless of the number of entries.
    """
    entries = look.tables.entries.c
    return _distinct_values(look, entries.asset, entries.account == account)


def of_entry(look: ReadSnapshot) -> ColumnElement[bool]:
    """Return the SQL condition that joins an entry to the row of its leg in `payments`."""
    entries, payments = look.tables.entries.c, look.tables.payments.c
    leg = entries.side.bitwise_rshift(literal_column("1"))
    return and_(payments.position == entries.position, payments.leg == leg)


def is_payer_entry(look: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition for the entries on the payer's side of a leg."""
    return look.tables.entries.c.side.bitwise_and(literal_column("1")) == PAYER


def entry_ranges(
    look: ReadSnapshot, account: int, asset: str | None, conditions: Conditions
) -> Iterator[IndexRange]:
    """Yield one index range of the account's entries per asset, or only the range for `asset`."""
    entries, payments = look.tables.entries, look.tables.payments.c
    chosen, more = None, list(conditions)
    if asset is not None:
        chosen = asset_number(look, asset)
        if not asset_exists(look, chosen):
            more.append(payments.asset == chosen)
            chosen = NO_ASSET
    joined = entries.join(look.tables.payments, of_entry(look))
    for each in assets_held(look, account):
        if chosen in (None, each):
            here = and_(entries.c.account == account, entries.c.asset == each)
            yield IndexRange(
                found=_entry_rows(look, joined).where(here, *more),
                looked=select(entries.c.position).where(here),
                position=entries.c.position,
                filtered=bool(more),
            )


def counterparty_range(look: ReadSnapshot, other: int, conditions: Conditions) -> IndexRange:
    """Return the range of a shard's settled entries whose counterparty is in another shard."""
    entries = look.tables.entries
    here = entries.c.other == other
    joined = entries.join(look.tables.payments, of_entry(look))
    return IndexRange(
        found=_entry_rows(look, joined).where(here, settled(look), *conditions),
        looked=select(entries.c.position).where(here),
        position=entries.c.position,
        filtered=True,
    )


def payment_range(look: ReadSnapshot, within: Conditions, conditions: Conditions) -> IndexRange:
    """Return a database index range to scan for payments, including those that moved no money, such
    as rejected ones.

    `within` holds the conditions that an index covers, and `conditions` those checked on each row.
    """
    payments = look.tables.payments
    return IndexRange(
        found=_payment_rows(look, payments, payments.c.payer.label("side")).where(
            *within, *conditions
        ),
        looked=select(payments.c.position).where(*within),
        position=payments.c.position,
        filtered=bool(conditions),
        scattered=bool(within),
    )


def side_range(
    look: ReadSnapshot, side: int, within: Conditions, conditions: Conditions
) -> IndexRange:
    """Return a database index range that lists payments as account history entries, from either the
    payer's or the payee's side. It spans all accounts, in ledger order.

    The rows come from the payments table. Only the balance comes from `entries`, with one seek per
    returned row, because a join would make PostgreSQL read all entries first.
    """
    payments = look.tables.payments.c
    issue, is_settled, pays = payments.kind == ISSUE, settled(look), side == PAYER
    account = payments.payer if pays else payments.payee
    other = payments.payee if pays else case((issue, None), else_=payments.payer)
    paid = and_(is_settled, payments.payee.is_not(None))
    has_entry = or_(not_(issue), not_(is_settled)) if pays else paid
    debit_minor = func.coalesce(payments.payer_minor, -payments.amount_minor)
    moved_minor = debit_minor if pays else payments.amount_minor
    entry_side = payments.leg + payments.leg + literal_column(str(side))
    entries = look.tables.entries.c
    balance = select(entries.balance_minor).where(
        entries.account == account,
        entries.asset.in_((payments.asset, literal_column(str(NO_ASSET)))),
        entries.position == payments.position,
        entries.side == entry_side,
    )
    columns: tuple[ColumnElement[Any], ...] = (
        account.label("account"),
        entry_side.label("side"),
        other.label("other"),
        moved_minor.label("moved_minor"),
        balance.scalar_subquery().label("balance_minor"),
    )
    return IndexRange(
        found=_payment_rows(look, look.tables.payments, *columns).where(
            *within, payments.asset.is_not(None), has_entry, *conditions
        ),
        looked=select(payments.position).where(*within),
        position=payments.position,
        filtered=bool(conditions),
        scattered=bool(within),
    )


def unsettled(look: ReadSnapshot) -> ColumnElement[bool]:
    """Return the predicate of the partial indexes on unsettled payments.

    It must match the index definition exactly, or the database will not use the indexes.
    """
    return look.tables.payments.c.reason != literal_column("0")


def issued(look: ReadSnapshot) -> ColumnElement[bool]:
    """Return the SQL condition that selects asset issuances. It matches the predicate of their
    partial index exactly, so that the database uses that index.
    """
    return look.tables.payments.c.kind == literal_column(str(ISSUE))


def removals(look: ReadSnapshot) -> ColumnElement[bool]:
    """Return the predicate of the partial index on seizures and redemptions."""
    return look.tables.payments.c.kind.in_([literal_column(str(each)) for each in REMOVAL_KINDS])


def distinct_reasons(look: ReadSnapshot) -> list[int]:
    """Return the distinct reason codes of all unsettled payments."""
    return _distinct_values(look, look.tables.payments.c.reason, unsettled(look))


def of_bank(look: ReadSnapshot, number: ColumnElement[int], bank: int) -> ColumnElement[bool]:
    """Return a SQL condition that the account with this internal number belongs to `bank`.

    It costs one seek per row. With EXISTS, PostgreSQL would first read all of the bank's accounts.
    """
    accounts = look.tables.accounts.alias()
    participant = select(accounts.c.participant).where(accounts.c.number == number)
    return participant.scalar_subquery() == bank


def settled(look: ReadSnapshot) -> ColumnElement[bool]:
    return look.tables.payments.c.status == int(Status.SETTLED)


def _distinct_values(
    look: ReadSnapshot, column: ColumnElement[int], where: ColumnElement[bool]
) -> list[int]:
    """Return the distinct values of an indexed column, using one seek per value.

    DISTINCT would read the whole range.
    """
    found = select(func.min(column).label("value")).where(where).cte("found", recursive=True)
    after = select(func.min(column)).where(where, column > found.c.value).scalar_subquery()
    found = found.union_all(select(after).where(found.c.value.is_not(None)))
    rows = look.connection.execute(select(found.c.value).where(found.c.value.is_not(None)))
    return [value for (value,) in rows]


def _entry_rows(look: ReadSnapshot, source: FromClause) -> Select[Any]:
    entries = look.tables.entries.c
    columns: Iterable[ColumnElement[Any]] = (
        entries.account,
        entries.side,
        entries.other,
        entries.amount_minor.label("moved_minor"),
        entries.balance_minor,
    )
    return _payment_rows(look, source, *columns)


def _payment_rows(look: ReadSnapshot, source: FromClause, *more: ColumnElement[Any]) -> Select[Any]:
    payments, blocks = look.tables.payments.c, look.tables.blocks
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
        *more,
    ).select_from(source.outerjoin(blocks, blocks.c.height == height_in(payments.position)))
