"""Accounts page: each bank's total balances, followed by a list of accounts.

The list can be shown for any day and filtered by bank. With an asset filter, the highest balances
come first.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import asset_decimals, parse_amount
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.database.queries.account_balances import (
    AccountQuery,
    AccountWithBalances,
    list_accounts_with_balances,
)
from tallystick.services.database.queries.active_limits import list_asset_codes
from tallystick.services.database.queries.bank_positions import list_bank_positions
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Position
from tallystick.services.database.visibility import Viewer

PAGE_SIZE: Final = 100

PAGES: Final = PageTable()


@dataclass(frozen=True, slots=True)
class AccountsPageData:
    """Data for the accounts page, read from one database snapshot."""

    codes: Sequence[str]
    positions: tuple[Position, ...]
    accounts: tuple[AccountWithBalances, ...]


@PAGES.add("GET /accounts")
async def show_accounts_page(page_request: PageRequest) -> web.StreamResponse:
    """Render one page of accounts for the selected day and filters."""
    day = page_request.day
    banks = await page_request.books.load_banks()
    query, fields, error_message = parse_account_filters(page_request, banks)
    as_of, page_data = await page_request.run_query_for_day(day, load_accounts_page, query)
    await page_request.load_account_names(entry.known.account for entry in page_data.accounts)
    return page_request.render_page(
        "accounts.html",
        as_of,
        found=page_data,
        day=day,
        fields=fields,
        fault=error_message,
        banks=tuple(banks),
        more=len(page_data.accounts) == PAGE_SIZE,
    )


def load_accounts_page(
    snapshot: ReadSnapshot, viewer: Viewer, account_query: AccountQuery
) -> AccountsPageData:
    """Load the data for the accounts page. Filtering by an asset that did not exist on that day
    matches no accounts.
    """
    codes = list_asset_codes(snapshot)
    asset_exists = account_query.asset is None or account_query.asset in codes
    positions = list_bank_positions(snapshot, viewer, account_query.bank)
    accounts = list_accounts_with_balances(snapshot, viewer, account_query) if asset_exists else ()
    return AccountsPageData(codes=codes, positions=positions, accounts=accounts)


def parse_account_filters(
    page_request: PageRequest, banks: Banks
) -> tuple[AccountQuery, dict[str, str], str]:
    """Parse the account filters. Return the query, the form's field values and an error message
    (empty if the filters are valid).
    """
    fields = {name: page_request.query_parameter(name) for name in ("bank", "asset", "least")}
    asset = fields["asset"].upper()
    fields["asset"] = asset
    min_balance_text = fields["least"]
    genesis = page_request.books.genesis
    bank_ids = {str(bank.id): int(bank.id) for bank in banks}
    min_balance_minor = 1
    error_message = ""
    cursor = page_request.query_parameter("after")
    if min_balance_text and not asset:
        error_message = "Select an asset to filter by minimum balance."
    elif min_balance_text:
        exponents = {entry.code: entry.exponent for entry in genesis.assets}
        decimals = exponents.get(asset, asset_decimals(asset))
        try:
            amount_text = normalize_typed_amount(min_balance_text, asset, decimals)
            min_balance_minor = parse_amount(amount_text, decimals)
        except Refused as error:
            error_message = error.detail
    query = AccountQuery(
        bank=bank_ids.get(fields["bank"]),
        asset=asset or None,
        balance_min_minor=min_balance_minor,
        after=parse_account(cursor) if cursor else None,
        limit=PAGE_SIZE,
    )
    return query, fields, error_message
