"""Queries for an account's history and for its balances at any block height."""

from collections.abc import Mapping

from sqlalchemy import ColumnElement

from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.cursor import decode_position, last_block_position
from tallystick.services.database.queries.filter_sql import build_filter_conditions
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.gaps import require_known_state
from tallystick.services.database.queries.index_ranges import (
    PAYER,
    bank_condition,
    iter_entry_ranges,
    list_assets_with_entries,
    payment_side_index_range,
    unsettled_condition,
)
from tallystick.services.database.queries.index_scan import (
    IndexRange,
    RowPage,
    resolve_position_span,
    scan_page,
)
from tallystick.services.database.queries.name_lookup import (
    assets_by_number,
    lookup_account_number,
    lookup_asset_number,
    require_readable_account,
)
from tallystick.services.database.queries.page_cache import (
    LINES,
    CachedAt,
    get_cached_page,
    has_no_activity_since,
)
from tallystick.services.database.queries.reserved_funds import load_reserved_funds
from tallystick.services.database.queries.running_totals import fetch_running_totals
from tallystick.services.database.queries.totals_cache import BALANCES, get_or_compute_sums
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Balance, Line, Page
from tallystick.services.database.visibility import Viewer


def read_balances(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, at: int | None = None
) -> tuple[Balance, ...]:
    """Return the account's balances after block `at` (default: the latest block), sorted by asset
    code.

    Includes every asset that the account has ever used. Raises `Refused(NOT_READY)` if the block
    has not been indexed yet.
    """
    account_number = require_readable_account(snapshot, viewer, account)
    height = resolve_height(snapshot, at)
    require_known_state(snapshot, height)

    def compute_balances() -> tuple[Balance, ...]:
        balances = []
        reserved_by_asset = load_reserved_funds(
            snapshot, account_number, last_block_position(height)
        )
        assets = assets_by_number(snapshot, list_assets_with_entries(snapshot, account_number))
        for asset_number, asset_info in assets.items():
            totals = fetch_running_totals(
                snapshot, account_number, asset_number, last_block_position(height)
            )
            since = None if totals.position is None else decode_position(totals.position)
            balances.append(
                Balance(asset_info, totals.balance_minor, since, reserved_by_asset[asset_number])
            )
        return tuple(sorted(balances, key=lambda balance: balance.asset.code))

    return get_or_compute_sums(
        snapshot, (account, account_number), ("balances",), height, BALANCES, compute_balances
    )


def read_balance_amounts(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, at: int
) -> dict[str, int]:
    """Return the minor units of `read_balances` by asset code, without summing pending payments."""
    account_number = require_readable_account(snapshot, viewer, account)
    height = resolve_height(snapshot, at)
    require_known_state(snapshot, height)
    position = last_block_position(height)
    assets = assets_by_number(snapshot, list_assets_with_entries(snapshot, account_number))
    return {
        asset.code: fetch_running_totals(snapshot, account_number, number, position).balance_minor
        for number, asset in assets.items()
    }


def history(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, payment_query: PaymentQuery
) -> Page[Line]:
    """Return one page of an account's history across all its assets, oldest or newest first.

    Raises `Refused(FOREIGN_ACCOUNT)` if the viewer may not read the account.
    """
    return _read_entry_page(
        snapshot,
        viewer,
        {account: require_readable_account(snapshot, viewer, account)},
        payment_query,
    )


def read_customer_entries(
    snapshot: ReadSnapshot, viewer: Viewer, query: PaymentQuery
) -> Page[Line]:
    """Return one page of the combined history of the accounts listed in a customer's token."""
    accounts = {
        account: lookup_account_number(snapshot, account) for account in sorted(viewer.accounts)
    }
    return _read_entry_page(snapshot, viewer, accounts, query)


def _read_entry_page(
    snapshot: ReadSnapshot, viewer: Viewer, accounts: Mapping[bytes, int], query: PaymentQuery
) -> Page[Line]:
    numbers = tuple(accounts.values())

    def find_rows(subquery: PaymentQuery) -> RowPage:
        ranges = build_index_ranges(snapshot, viewer, numbers, subquery)
        span = resolve_position_span(snapshot, viewer, subquery)
        return scan_page(snapshot, ranges, span, subquery)

    def is_cache_valid(cached: CachedAt) -> bool | None:
        return True if has_no_activity_since(snapshot, numbers, cached.height) else None

    return get_cached_page(
        snapshot, viewer, LINES, tuple(accounts), query, find_rows, is_cache_valid
    )


def build_index_ranges(
    snapshot: ReadSnapshot, viewer: Viewer, accounts: tuple[int, ...], query: PaymentQuery
) -> list[IndexRange]:
    """Return the database index ranges to scan for a history query on these accounts."""
    conditions = build_filter_conditions(snapshot, viewer, query)
    if conditions is None:
        return []
    payments = snapshot.tables.payments.c
    if not query.is_unsettled:
        conditions += _counterparty_conditions(snapshot, query, snapshot.tables.entries.c.other)
        return [
            index_range
            for account in accounts
            for index_range in iter_entry_ranges(snapshot, account, query.asset, conditions)
        ]
    conditions += _counterparty_conditions(snapshot, query, payments.payee)
    if query.asset is not None:
        conditions.append(payments.asset == lookup_asset_number(snapshot, query.asset))
    return [
        payment_side_index_range(
            snapshot, PAYER, (payments.payer == account, unsettled_condition(snapshot)), conditions
        )
        for account in accounts
    ]


def _counterparty_conditions(
    snapshot: ReadSnapshot, query: PaymentQuery, counterparty_column: ColumnElement[int]
) -> list[ColumnElement[bool]]:
    if query.other is None:
        return []
    if isinstance(query.other, bytes):
        return [counterparty_column == lookup_account_number(snapshot, query.other)]
    return [bank_condition(snapshot, counterparty_column, query.other)]


def resolve_height(snapshot: ReadSnapshot, requested_height: int | None) -> int:
    """Return the requested block height, or the latest indexed height if none was requested.

    Raises `Refused(NOT_READY)` if the block has not been indexed yet.
    """
    if requested_height is None:
        return snapshot.as_of.height
    if requested_height < 0:
        raise bad_request_error("The block height must not be negative.")
    if requested_height > snapshot.as_of.height:
        raise Refused(
            RejectReason.NOT_READY,
            f"Block {requested_height} has not been indexed yet. The latest indexed block is "
            f"{snapshot.as_of.height}.",
        )
    return requested_height
