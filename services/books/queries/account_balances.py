"""Accounts with what they hold, in the order in which they were opened, or those with the most of an asset first."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import ColumnElement, Select, and_, func, or_, select

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import last_of
from tallystick.services.books.queries.account_history import balances
from tallystick.services.books.queries.account_lookup import accounts_of
from tallystick.services.books.queries.name_lookup import (
    account_number,
    asset_number,
    assets,
    bank_name,
    tier_at,
)
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import Balance, KnownAccount
from tallystick.services.books.visibility import Viewer

SORTED_MAX: Final = 100_000
"""Accounts that are sorted by what they hold: a look into the index for each."""


@dataclass(frozen=True, slots=True)
class WantedAccounts:
    """Which accounts. A field that is None leaves nothing out."""

    bank: int | None = None
    asset: str | None = None
    """Only those that hold some of it, the most first."""
    least_minor: int = 1
    """Of that asset."""
    after: bytes | None = None
    """The last account of the page before."""
    limit: int = 50


@dataclass(frozen=True, slots=True)
class HeldAccount:
    """An account, and what it holds."""

    known: KnownAccount
    balances: tuple[Balance, ...]


def held_accounts(look: Look, viewer: Viewer, wanted: WantedAccounts) -> tuple[HeldAccount, ...]:
    """Return one page of the accounts that the viewer may ask for. `Refused(OVERSIZED)` where there are too many to sort."""
    if wanted.asset is None:
        known = accounts_of(look, viewer, wanted.bank, wanted.after, wanted.limit)
        return tuple(
            HeldAccount(each, _some(balances(look, viewer, each.account, look.as_of.height)))
            for each in known
        )
    number = asset_number(look, wanted.asset)
    asset = assets(look, [number])[number]
    rows = look.connection.execute(_richest(look, viewer, wanted, number)).all()
    return tuple(
        HeldAccount(
            KnownAccount(
                row.account, row.participant, bank_name(look, row.participant), row.serial, row.tier
            ),
            (Balance(asset, row.minor, None),),
        )
        for row in rows
    )


def _some(held: Sequence[Balance]) -> tuple[Balance, ...]:
    return tuple(each for each in held if each.balance_minor)


def _richest(look: Look, viewer: Viewer, wanted: WantedAccounts, asset: int) -> Select[Any]:
    """Select the accounts with the most of an asset."""
    accounts, entries = look.tables.accounts.c, look.tables.entries.c
    within = _within(look, viewer, wanted.bank)
    some = select(accounts.number).where(*within).limit(SORTED_MAX + 1).subquery()
    if (look.connection.scalar(select(func.count()).select_from(some)) or 0) > SORTED_MAX:
        raise Refused(
            RejectReason.OVERSIZED,
            f"There are more than {SORTED_MAX:,} accounts: too many to sort by what they hold. Choose one bank, or ask the view v1_balances.",
        )
    minor = (
        select(entries.balance_minor)
        .where(
            entries.account == accounts.number,
            entries.asset == asset,
            entries.position <= last_of(look.as_of.height),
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


def _within(look: Look, viewer: Viewer, bank: int | None) -> Sequence[ColumnElement[bool]]:
    """The conditions that leave the accounts which the viewer may ask for, of one bank or of all."""
    accounts = look.tables.accounts.c
    found: list[ColumnElement[bool]] = [accounts.opened <= last_of(look.as_of.height)]
    if viewer.is_customer:
        found.append(accounts.account.in_(sorted(viewer.accounts)))
    elif not viewer.everything:
        found.append(accounts.participant == (-1 if viewer.bank is None else viewer.bank))
    if bank is not None:
        found.append(accounts.participant == bank)
    return found
