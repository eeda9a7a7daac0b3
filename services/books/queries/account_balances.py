"""Lists accounts with their balances, in opening order or by largest balance in one asset."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import ColumnElement, Select, and_, func, or_, select

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import last_position_in
from tallystick.services.books.queries.account_history import balances
from tallystick.services.books.queries.account_lookup import accounts_of
from tallystick.services.books.queries.name_lookup import (
    account_number,
    asset_number,
    assets,
    bank_name,
    tier_at,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Balance, KnownAccount
from tallystick.services.books.visibility import Viewer

SORTED_MAX: Final = 100_000
"""Maximum number of accounts that can be sorted by balance. Each costs one index lookup."""


@dataclass(frozen=True, slots=True)
class AccountQuery:
    """Filters and paging for the account list. A filter that is None matches every account."""

    bank: int | None = None
    asset: str | None = None
    """Match only accounts that hold this asset, and sort them by descending balance."""
    least_minor: int = 1
    """Minimum balance in `asset`, in minor units."""
    after: bytes | None = None
    """Cursor: the last account of the previous page."""
    limit: int = 50


@dataclass(frozen=True, slots=True)
class AccountWithBalances:
    """An account and its balances."""

    known: KnownAccount
    balances: tuple[Balance, ...]


def accounts_with_balances(
    look: ReadSnapshot, viewer: Viewer, wanted: AccountQuery
) -> tuple[AccountWithBalances, ...]:
    """Return one page of the accounts that the viewer may read, with their balances.

    Raises `Refused(OVERSIZED)` if there are too many accounts to sort by balance.
    """
    if wanted.asset is None:
        known = accounts_of(look, viewer, wanted.bank, wanted.after, wanted.limit)
        return tuple(
            AccountWithBalances(
                each, _nonzero(balances(look, viewer, each.account, look.as_of.height))
            )
            for each in known
        )
    number = asset_number(look, wanted.asset)
    asset = assets(look, [number])[number]
    rows = look.connection.execute(_select_by_balance(look, viewer, wanted, number)).all()
    return tuple(
        AccountWithBalances(
            KnownAccount(
                row.account, row.participant, bank_name(look, row.participant), row.serial, row.tier
            ),
            (Balance(asset, row.minor, None),),
        )
        for row in rows
    )


def _nonzero(held: Sequence[Balance]) -> tuple[Balance, ...]:
    return tuple(each for each in held if each.balance_minor or each.reserved_minor)


def _select_by_balance(
    look: ReadSnapshot, viewer: Viewer, wanted: AccountQuery, asset: int
) -> Select[Any]:
    """Build the query for the accounts with the largest balances in an asset."""
    accounts, entries = look.tables.accounts.c, look.tables.entries.c
    within = _within(look, viewer, wanted.bank)
    some = select(accounts.number).where(*within).limit(SORTED_MAX + 1).subquery()
    if (look.connection.scalar(select(func.count()).select_from(some)) or 0) > SORTED_MAX:
        raise Refused(
            RejectReason.OVERSIZED,
            f"More than {SORTED_MAX:,} accounts cannot be sorted by balance. Filter by bank, "
            "or query the SQL view v1_balances.",
        )
    minor = (
        select(entries.balance_minor)
        .where(
            entries.account == accounts.number,
            entries.asset == asset,
            entries.position <= last_position_in(look.as_of.height),
        )
        .order_by(entries.position.desc(), entries.side.desc())
        .limit(1)
        .correlate(look.tables.accounts)
        .scalar_subquery()
    )
    held = (
        select(
            accounts.number,
            accounts.account,
            accounts.participant,
            accounts.serial,
            tier_at(look).label("tier"),
            minor.label("minor"),
        )
        .where(*within)
        .subquery()
    )
    chosen = select(held).where(held.c.minor >= max(1, wanted.least_minor))
    if wanted.after is not None:
        last = account_number(look, wanted.after)
        its = select(held.c.minor).where(held.c.number == last).scalar_subquery()
        chosen = chosen.where(
            or_(held.c.minor < its, and_(held.c.minor == its, held.c.number > last))
        )
    return chosen.order_by(held.c.minor.desc(), held.c.number).limit(wanted.limit)


def _within(look: ReadSnapshot, viewer: Viewer, bank: int | None) -> Sequence[ColumnElement[bool]]:
    """Return SQL conditions that match the accounts the viewer may read, optionally of one bank."""
    accounts = look.tables.accounts.c
    found: list[ColumnElement[bool]] = [accounts.opened <= last_position_in(look.as_of.height)]
    if viewer.is_customer:
        found.append(accounts.account.in_(sorted(viewer.accounts)))
    elif not viewer.everything:
        found.append(accounts.participant == (-1 if viewer.bank is None else viewer.bank))
    if bank is not None:
        found.append(accounts.participant == bank)
    return found
