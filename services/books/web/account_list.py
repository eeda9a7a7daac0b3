"""Accounts page: each bank's total balances, followed by a list of accounts.

The list can be shown for any day and filtered by bank. With an asset filter, the highest balances
come first.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import decimals_of, parse_amount
from tallystick.services.books.queries import (
    AccountQuery,
    AccountWithBalances,
    accounts_with_balances,
    asset_codes,
    positions,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Position
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.request_context import PageRequest

ROWS: Final = 100


@dataclass(frozen=True, slots=True)
class Accounts:
    """Data for the accounts page, read from one database snapshot."""

    codes: Sequence[str]
    positions: tuple[Position, ...]
    accounts: tuple[AccountWithBalances, ...]


async def listed(visit: PageRequest) -> web.StreamResponse:
    """Render one page of accounts for the selected day and filters."""
    day, (wanted, fields, fault) = visit.day, parse_account_filters(visit)
    newest, found = await visit.ask_of(day, accounts, wanted)
    return visit.page(
        "accounts.html",
        newest,
        found=found,
        day=day,
        fields=fields,
        fault=fault,
        banks=visit.pages.books.genesis.participants,
        more=len(found.accounts) == ROWS,
    )


def accounts(look: ReadSnapshot, viewer: Viewer, wanted: AccountQuery) -> Accounts:
    """Load the data for the accounts page. Filtering by an asset that did not exist on that day
    matches no accounts.
    """
    codes = asset_codes(look)
    exists = wanted.asset is None or wanted.asset in codes
    return Accounts(
        codes=codes,
        positions=positions(look, viewer, wanted.bank),
        accounts=accounts_with_balances(look, viewer, wanted) if exists else (),
    )


def parse_account_filters(visit: PageRequest) -> tuple[AccountQuery, dict[str, str], str]:
    """Parse the account filters. Return the query, the form's field values and an error message
    (empty if the filters are valid).
    """
    fields = {name: visit.field(name) for name in ("bank", "asset", "least")}
    fields["asset"] = asset = fields["asset"].upper()
    genesis = visit.pages.books.genesis
    banks = {str(bank.id): int(bank.id) for bank in genesis.participants}
    least_minor, fault, after = 1, "", visit.field("after")
    if fields["least"] and not asset:
        fault = "Select an asset to filter by minimum balance."
    elif fields["least"]:
        exponents = {each.code: each.exponent for each in genesis.assets}
        decimals = exponents.get(asset, decimals_of(asset))
        try:
            least_minor = parse_amount(
                normalize_typed_amount(fields["least"], asset, decimals), decimals
            )
        except Refused as refused:
            fault = refused.detail
    wanted = AccountQuery(
        bank=banks.get(fields["bank"]),
        asset=asset or None,
        least_minor=least_minor,
        after=parse_account(after) if after else None,
        limit=ROWS,
    )
    return wanted, fields, fault
