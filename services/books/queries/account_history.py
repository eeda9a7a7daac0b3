"""Queries for an account's history and for its balances at any block height."""

from collections.abc import Mapping

from sqlalchemy import ColumnElement

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import last_position_in, place_at
from tallystick.services.books.queries.filter_sql import filter_conditions
from tallystick.services.books.queries.filters import PaymentQuery
from tallystick.services.books.queries.index_ranges import (
    PAYER,
    assets_held,
    entry_ranges,
    of_bank,
    side_range,
    unsettled,
)
from tallystick.services.books.queries.index_scan import FoundRows, IndexRange, search, span_of
from tallystick.services.books.queries.name_lookup import (
    account_number,
    asset_number,
    assets,
    require_readable_account,
)
from tallystick.services.books.queries.page_cache import (
    LINES,
    CachedAt,
    cached_page,
    has_no_activity_since,
)
from tallystick.services.books.queries.reserved_funds import reserved_at
from tallystick.services.books.queries.running_totals import running_totals_at
from tallystick.services.books.queries.totals_cache import BALANCES, cached_sums
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Balance, Line, Page
from tallystick.services.books.visibility import Viewer


def balances(
    look: ReadSnapshot, viewer: Viewer, account: bytes, at: int | None = None
) -> tuple[Balance, ...]:
    """Return the account's balances after block `at` (default: the latest block), sorted by asset
    code.

    Includes every asset that the account has ever used. Raises `Refused(NOT_READY)` if the block
    has not been indexed yet.
    """
    number = require_readable_account(look, viewer, account)
    height = resolve_height(look, at)

    def compute() -> tuple[Balance, ...]:
        found, reserved = [], reserved_at(look, number, last_position_in(height))
        for asset, named in assets(look, assets_held(look, number)).items():
            then = running_totals_at(look, number, asset, last_position_in(height))
            since = None if then.position is None else place_at(then.position)
            found.append(Balance(named, then.balance_minor, since, reserved[asset]))
        return tuple(sorted(found, key=lambda balance: balance.asset.code))

    return cached_sums(look, (account, number), ("balances",), height, BALANCES, compute)


def history(look: ReadSnapshot, viewer: Viewer, account: bytes, wanted: PaymentQuery) -> Page[Line]:
    """Return one page of an account's history across all its assets, oldest or newest first.

    Raises `Refused(FOREIGN_ACCOUNT)` if the viewer may not read the account.
    """
    return _lines(look, viewer, {account: require_readable_account(look, viewer, account)}, wanted)


def own_entries(look: ReadSnapshot, viewer: Viewer, wanted: PaymentQuery) -> Page[Line]:
    """Return one page of the combined history of the accounts listed in a customer's token."""
    accounts = {account: account_number(look, account) for account in sorted(viewer.accounts)}
    return _lines(look, viewer, accounts, wanted)


def _lines(
    look: ReadSnapshot, viewer: Viewer, accounts: Mapping[bytes, int], wanted: PaymentQuery
) -> Page[Line]:
    numbers = tuple(accounts.values())

    def find(part: PaymentQuery) -> FoundRows:
        ranges = ranges_of(look, viewer, numbers, part)
        return search(look, ranges, span_of(look, viewer, part), part)

    def holds(kept: CachedAt) -> bool | None:
        return True if has_no_activity_since(look, numbers, kept.height) else None

    return cached_page(look, viewer, LINES, tuple(accounts), wanted, find, holds)


def ranges_of(
    look: ReadSnapshot, viewer: Viewer, accounts: tuple[int, ...], wanted: PaymentQuery
) -> list[IndexRange]:
    """Return the database index ranges to scan for a history query on these accounts."""
    conditions = filter_conditions(look, viewer, wanted)
    if conditions is None:
        return []
    payments = look.tables.payments.c
    if not wanted.is_unsettled:
        conditions += _with(look, wanted, look.tables.entries.c.other)
        return [
            each
            for account in accounts
            for each in entry_ranges(look, account, wanted.asset, conditions)
        ]
    conditions += _with(look, wanted, payments.payee)
    if wanted.asset is not None:
        conditions.append(payments.asset == asset_number(look, wanted.asset))
    return [
        side_range(look, PAYER, (payments.payer == account, unsettled(look)), conditions)
        for account in accounts
    ]


def _with(
    look: ReadSnapshot, wanted: PaymentQuery, other: ColumnElement[int]
) -> list[ColumnElement[bool]]:
    """Return the SQL conditions for the counterparty filter, or an empty list if it is not set."""
    if wanted.other is None:
        return []
    if isinstance(wanted.other, bytes):
        return [other == account_number(look, wanted.other)]
    return [of_bank(look, other, wanted.other)]


def resolve_height(look: ReadSnapshot, at: int | None) -> int:
    """Return the requested block height, or the latest indexed height if none was requested.

    Raises `Refused(NOT_READY)` if the block has not been indexed yet.
    """
    if at is None:
        return look.as_of.height
    if at < 0:
        raise Refused(RejectReason.BAD_REQUEST, "The block height must not be negative.")
    if at > look.as_of.height:
        raise Refused(
            RejectReason.NOT_READY,
            f"Block {at} has not been indexed yet. The latest indexed block is "
            f"{look.as_of.height}.",
        )
    return at
