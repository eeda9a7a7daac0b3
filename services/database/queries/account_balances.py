"""Lists accounts with their balances, in opening order or by largest balance in one asset."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import ColumnElement, Select, and_, func, or_, select

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.queries.account_history import read_balances
from tallystick.services.database.queries.account_lookup import list_accounts
from tallystick.services.database.queries.name_lookup import (
    assets_by_number,
    bank_name,
    lookup_account_number,
    lookup_asset_number,
    tier_expression,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Balance, IndexedAccount
from tallystick.services.database.visibility import Viewer

SORTED_MAX: Final = 100_000
"""Maximum number of accounts that can be sorted by balance. Each costs one index lookup."""


@dataclass(frozen=True, slots=True)
class AccountQuery:
    """Filters and paging for the account list. A filter that is None matches every account."""

    bank: int | None = None
    asset: str | None = None
    """Match only accounts that hold this asset, and sort them by descending balance."""
    balance_min_minor: int = 1
    """Minimum balance in `asset`, in minor units."""
    after: bytes | None = None
    """Cursor: the last account of the previous page."""
    limit: int = 50


@dataclass(frozen=True, slots=True)
class AccountWithBalances:
    known: IndexedAccount
    balances: tuple[Balance, ...]


def list_accounts_with_balances(
    snapshot: ReadSnapshot, viewer: Viewer, query: AccountQuery
) -> tuple[AccountWithBalances, ...]:
    """Return one page of the accounts that the viewer may read, with their balances.

    Raises `Refused(OVERSIZED)` if there are too many accounts to sort by balance.
    """
    if query.asset is None:
        accounts = list_accounts(snapshot, viewer, query.bank, query.after, query.limit)
        results = []
        for account in accounts:
            balances = read_balances(snapshot, viewer, account.account, snapshot.as_of.height)
            nonzero = tuple(
                balance for balance in balances if balance.balance_minor or balance.reserved_minor
            )
            results.append(AccountWithBalances(account, nonzero))
        return tuple(results)
    asset_number = lookup_asset_number(snapshot, query.asset)
    asset = assets_by_number(snapshot, [asset_number])[asset_number]
    rows = snapshot.connection.execute(
        _select_by_balance(snapshot, viewer, query, asset_number)
    ).all()
    return tuple(
        AccountWithBalances(
            IndexedAccount(
                row.account,
                row.participant,
                bank_name(snapshot, row.participant),
                row.serial,
                row.tier,
            ),
            (Balance(asset, row.minor, None),),
        )
        for row in rows
    )


def _select_by_balance(
    snapshot: ReadSnapshot, viewer: Viewer, query: AccountQuery, asset: int
) -> Select[Any]:
    accounts, entries = snapshot.tables.accounts.c, snapshot.tables.entries.c
    conditions = _visibility_conditions(snapshot, viewer, query.bank)
    capped_accounts = select(accounts.number).where(*conditions).limit(SORTED_MAX + 1).subquery()
    count = snapshot.connection.scalar(select(func.count()).select_from(capped_accounts)) or 0
    if count > SORTED_MAX:
        raise Refused(
            RejectReason.OVERSIZED,
            f"More than {SORTED_MAX:,} accounts cannot be sorted by balance. Filter by bank, "
            "or query the SQL view v1_balances.",
        )
    balance = (
        select(entries.balance_minor)
        .where(
            entries.account == accounts.number,
            entries.asset == asset,
            entries.position <= snapshot.last_position,
        )
        .order_by(entries.position.desc(), entries.side.desc())
        .limit(1)
        .correlate(snapshot.tables.accounts)
        .scalar_subquery()
    )
    holdings = (
        select(
            accounts.number,
            accounts.account,
            accounts.participant,
            accounts.serial,
            tier_expression(snapshot).label("tier"),
            balance.label("minor"),
        )
        .where(*conditions)
        .subquery()
    )
    statement = select(holdings).where(holdings.c.minor >= max(1, query.balance_min_minor))
    if query.after is not None:
        cursor_number = lookup_account_number(snapshot, query.after)
        cursor_balance = (
            select(holdings.c.minor).where(holdings.c.number == cursor_number).scalar_subquery()
        )
        statement = statement.where(
            or_(
                holdings.c.minor < cursor_balance,
                and_(holdings.c.minor == cursor_balance, holdings.c.number > cursor_number),
            )
        )
    return statement.order_by(holdings.c.minor.desc(), holdings.c.number).limit(query.limit)


def _visibility_conditions(
    snapshot: ReadSnapshot, viewer: Viewer, bank: int | None
) -> Sequence[ColumnElement[bool]]:
    """Return SQL conditions that match the accounts the viewer may read, optionally of one bank."""
    accounts = snapshot.tables.accounts.c
    conditions: list[ColumnElement[bool]] = [accounts.opened <= snapshot.last_position]
    if viewer.is_customer:
        conditions.append(accounts.account.in_(sorted(viewer.accounts)))
    elif not viewer.everything:
        # No bank has the id -1, so a viewer without a bank sees nothing.
        conditions.append(accounts.participant == (-1 if viewer.bank is None else viewer.bank))
    if bank is not None:
        conditions.append(accounts.participant == bank)
    return conditions
