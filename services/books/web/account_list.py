"""All accounts with what they hold, and above them what each bank holds in all: on any day, of any bank, those with the most first."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import decimals_of, parse_amount
from tallystick.services.books.queries import (
    HeldAccount,
    WantedAccounts,
    asset_codes,
    held_accounts,
    positions,
)
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import Position
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.amount_input import amount_typed
from tallystick.services.books.web.request_context import Visit

ROWS: Final = 100


@dataclass(frozen=True, slots=True)
class Accounts:
    """The whole page, from one state of the books."""

    codes: Sequence[str]
    positions: tuple[Position, ...]
    accounts: tuple[HeldAccount, ...]


async def listed(visit: Visit) -> web.StreamResponse:
    """A page of accounts on a day, with the filters of the address."""
    day, (wanted, fields, fault) = visit.day, wanted_accounts(visit)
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


def accounts(look: Look, viewer: Viewer, wanted: WantedAccounts) -> Accounts:
    """The page. An asset that did not exist on that day leaves no account."""
    codes = asset_codes(look)
    exists = wanted.asset is None or wanted.asset in codes
    return Accounts(
        codes=codes,
        positions=positions(look, viewer, wanted.bank),
        accounts=held_accounts(look, viewer, wanted) if exists else (),
    )


def wanted_accounts(visit: Visit) -> tuple[WantedAccounts, dict[str, str], str]:
    """What the address asks for, its fields as they stand in the form, and what is wrong with them."""
    fields = {name: visit.field(name) for name in ("bank", "asset", "least")}
    fields["asset"] = asset = fields["asset"].upper()
    genesis = visit.pages.books.genesis
    banks = {str(bank.id): int(bank.id) for bank in genesis.participants}
    least_minor, fault, after = 1, "", visit.field("after")
    if fields["least"] and not asset:
        fault = "Choose an asset, too: amounts of different ones cannot be compared."
    elif fields["least"]:
        exponents = {each.code: each.exponent for each in genesis.assets}
        decimals = exponents.get(asset, decimals_of(asset))
        try:
            least_minor = parse_amount(amount_typed(fields["least"], asset, decimals), decimals)
        except Refused as refused:
            fault = refused.detail
    wanted = WantedAccounts(
        bank=banks.get(fields["bank"]),
        asset=asset or None,
        least_minor=least_minor,
        after=parse_account(after) if after else None,
        limit=ROWS,
    )
    return wanted, fields, fault
