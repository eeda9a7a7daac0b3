"""Compares the bank's settlement account with the setting `low_balance`."""

from collections.abc import Mapping
from decimal import Decimal
from typing import NamedTuple

from tallystick.network.wire.money import asset_decimals
from tallystick.services.books.api.dependencies import BOOKS
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.database.queries.active_limits import list_asset_codes
from tallystick.services.database.queries.bank_accounts import (
    derive_root_account,
    get_settlement_accounts,
)
from tallystick.services.database.queries.queues import load_funds
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.view_models import Asset


class SettlementBalance(NamedTuple):
    """What a settlement account can spend in one asset, without blocked and reserved funds."""

    asset: Asset
    available_minor: int
    threshold_minor: int

    @property
    def is_low(self) -> bool:
        return self.available_minor < self.threshold_minor


def find_paying_account(snapshot: ReadSnapshot, bank: int) -> bytes:
    """Return a bank's settlement account, or its root account if it has none."""
    return get_settlement_accounts(snapshot).get(bank, derive_root_account(snapshot.genesis, bank))


def load_balances(
    snapshot: ReadSnapshot, bank: int, thresholds: Mapping[str, str]
) -> list[SettlementBalance]:
    """Return the balance in each of the network's assets. Checks no access."""
    account = find_paying_account(snapshot, bank)
    exponents = {asset.code: asset.exponent for asset in snapshot.genesis.assets}
    balances = []
    for code in list_asset_codes(snapshot):
        asset = Asset(code, exponents[code] if code in exponents else asset_decimals(code))
        available_minor = max(0, load_funds(snapshot, code, [account])[account].spendable_minor)
        threshold_minor = int(Decimal(thresholds.get(code, 0)).scaleb(asset.exponent))
        balances.append(SettlementBalance(asset, available_minor, threshold_minor))
    return balances


async def fetch_own_bank(books: Books) -> int | None:
    """Return the bank that runs this service, or the only one whose data it stores."""
    shard = await books.run_query(lambda snapshot: snapshot.shard)
    return books.owner_bank or (min(shard) if shard and len(shard) == 1 else None)


async def fetch_thresholds(page_request: PageRequest) -> Mapping[str, str]:
    """Return the thresholds, but only to the staff of the bank that runs this service."""
    dependencies = page_request.request.app[BOOKS]
    if not dependencies.low_balance:
        return {}
    is_own_staff = page_request.viewer.staff_bank == await fetch_own_bank(dependencies.books)
    return dependencies.low_balance if is_own_staff else {}


async def list_low_balances(page_request: PageRequest) -> list[SettlementBalance]:
    bank, thresholds = page_request.viewer.staff_bank, await fetch_thresholds(page_request)
    if bank is None or not thresholds:
        return []
    balances = await page_request.pages.books.run_query(load_balances, bank, thresholds)
    return [balance for balance in balances if balance.is_low]
