"""Queries for each bank's total holdings and for the supply of each asset.

Reserved funds still count toward the payer's bank. A bank sees only itself, and a
supervisor sees all banks.
"""

from collections.abc import Iterable, Mapping

from sqlalchemy import ColumnElement, func, select

from tallystick.network.proofs.receipts import Status
from tallystick.services.database.blocks.decoded_transactions import REDEEM
from tallystick.services.database.queries.bank_accounts import (
    derive_root_account,
    get_settlement_accounts,
)
from tallystick.services.database.queries.bank_history import load_bank_history
from tallystick.services.database.queries.index_ranges import (
    issuance_condition,
    seizure_or_redemption_condition,
)
from tallystick.services.database.queries.name_lookup import (
    assets_by_number,
    bank_name,
    lookup_account_number,
)
from tallystick.services.database.queries.periods import find_first_position_from
from tallystick.services.database.queries.reserved_funds import load_reserved_funds
from tallystick.services.database.queries.running_totals import fetch_running_totals
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import QUARTER_MS
from tallystick.services.database.view_models import Position, Supply
from tallystick.services.database.visibility import Viewer


def list_bank_positions(
    snapshot: ReadSnapshot, viewer: Viewer, bank: int | None = None
) -> tuple[Position, ...]:
    """Return each visible bank's total balance per asset across all its accounts, optionally for
    one bank.
    """
    if not viewer.everything:
        if viewer.bank is None or bank not in (None, viewer.bank):
            return ()
        bank = viewer.bank
    holdings = _load_holdings(snapshot)
    assets = assets_by_number(snapshot, {asset for _, asset in holdings})
    settlement_accounts = get_settlement_accounts(snapshot)
    end_position = snapshot.last_position
    bank_positions = []
    for (participant, asset), balance_minor in holdings.items():
        if bank not in (None, participant):
            continue
        root_account = derive_root_account(snapshot.genesis, participant)
        own_minor = reserved_minor = 0
        for account in {root_account, settlement_accounts.get(participant, root_account)}:
            number = lookup_account_number(snapshot, account)
            own_minor += fetch_running_totals(snapshot, number, asset, end_position).balance_minor
            reserved_minor += load_reserved_funds(snapshot, number, end_position)[asset]
        name = bank_name(snapshot, participant)
        bank_positions.append(
            Position(participant, name, assets[asset], balance_minor, own_minor, reserved_minor)
        )
    return tuple(
        sorted(bank_positions, key=lambda position: (position.asset.code, position.participant))
    )


def list_asset_supplies(
    snapshot: ReadSnapshot, viewer: Viewer, since_ms: int
) -> tuple[Supply, ...]:
    """Return each asset's supply, its issuer and the amount issued since `since_ms`. Supervisors
    only.
    """
    if not viewer.everything:
        return ()
    holdings = _load_holdings(snapshot)
    table = snapshot.tables.assets.c
    terms = load_bank_history(snapshot).assets
    asset_rows = snapshot.connection.execute(
        select(table.number, table.code).where(table.exponent.is_not(None))
    ).all()
    assets = assets_by_number(snapshot, [row.number for row in asset_rows])
    issued_by_asset = _sum_settled_since(snapshot, assets, since_ms, issuance_condition(snapshot))
    is_redemption = seizure_or_redemption_condition(snapshot) & (
        snapshot.tables.payments.c.kind == REDEEM
    )
    redeemed_by_asset = _sum_settled_since(snapshot, assets, since_ms, is_redemption)
    asset_supplies = [
        Supply(
            asset=assets[row.number],
            participant=terms[row.code].issuer,
            bank=bank_name(snapshot, terms[row.code].issuer),
            issued_minor=sum(
                amount_minor for (_, asset), amount_minor in holdings.items() if asset == row.number
            ),
            with_issuer_minor=holdings.get((terms[row.code].issuer, row.number), 0),
            fresh_minor=issued_by_asset[row.number],
            cap_minor=terms[row.code].supply_cap_minor,
            redeemed_minor=redeemed_by_asset[row.number],
        )
        for row in asset_rows
        if row.code in terms
    ]
    return tuple(sorted(asset_supplies, key=lambda supply: supply.asset.code))


def _load_holdings(snapshot: ReadSnapshot) -> Mapping[tuple[int, int], int]:
    """Return the total balance for each (bank, asset), using one index seek per pair."""
    holdings = snapshot.tables.holdings.c
    banks = snapshot.tables.banks
    assets = snapshot.tables.assets
    balance = (
        select(holdings.balance_minor)
        .where(
            holdings.bank == banks.c.number,
            holdings.asset == assets.c.number,
            holdings.quarter <= snapshot.as_of.time_ms // QUARTER_MS,
        )
        .order_by(holdings.quarter.desc())
        .limit(1)
        .scalar_subquery()
    )
    rows = snapshot.connection.execute(
        select(banks.c.number, assets.c.number.label("asset"), balance.label("minor")).join_from(
            banks, assets, assets.c.exponent.is_not(None)
        )
    )
    return {(row.number, row.asset): row.minor for row in rows if row.minor is not None}


def _sum_settled_since(
    snapshot: ReadSnapshot,
    asset_numbers: Iterable[int],
    since_ms: int,
    kind_condition: ColumnElement[bool],
) -> Mapping[int, int]:
    payments = snapshot.tables.payments.c
    start_position = find_first_position_from(snapshot, since_ms)
    end_position = snapshot.last_position
    totals = {}
    for number in asset_numbers:
        query = select(func.sum(payments.amount_minor)).where(
            kind_condition,
            payments.asset == number,
            payments.position.between(start_position, end_position),
            payments.status == int(Status.SETTLED),
        )
        totals[number] = int(snapshot.connection.scalar(query) or 0)
    return totals
