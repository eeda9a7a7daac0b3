"""Queries for each bank's total holdings and for the supply of each asset.

Reserved funds still count toward the payer's bank. A bank sees only itself, and a
supervisor sees all banks.
"""

from collections.abc import Iterable, Mapping

from sqlalchemy import ColumnElement, func, select

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.books.cursor import first_position_in, last_position_in
from tallystick.services.books.projection.bank_flows import QUARTER_MS
from tallystick.services.books.projection.decoded_transactions import REDEEM
from tallystick.services.books.queries.active_limits import rule_changes
from tallystick.services.books.queries.index_ranges import issued, removals
from tallystick.services.books.queries.name_lookup import account_number, assets, bank_name
from tallystick.services.books.queries.periods import height_at
from tallystick.services.books.queries.reserved_funds import reserved_at
from tallystick.services.books.queries.running_totals import running_totals_at
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Position, Supply
from tallystick.services.books.visibility import Viewer


def positions(look: ReadSnapshot, viewer: Viewer, bank: int | None = None) -> tuple[Position, ...]:
    """Return each visible bank's total balance per asset across all its accounts, optionally for
    one bank.
    """
    seen = None if viewer.everything else viewer.bank
    if not viewer.everything and seen is None:
        return ()
    wanted = {each for each in (seen, bank) if each is not None}
    held = _held(look) if len(wanted) < 2 else {}
    codes = assets(look, {asset for _, asset in held})
    chain = chain_of(genesis_hash(look.genesis))
    found = []
    for (participant, asset), balance_minor in held.items():
        if wanted and participant not in wanted:
            continue
        root = account_number(look, account_id(chain, ParticipantId(participant), 0))
        own = running_totals_at(look, root, asset, last_position_in(look.as_of.height))
        name = bank_name(look, participant)
        reserved_minor = reserved_at(look, root, last_position_in(look.as_of.height))[asset]
        found.append(
            Position(
                participant, name, codes[asset], balance_minor, own.balance_minor, reserved_minor
            )
        )
    return tuple(sorted(found, key=lambda each: (each.asset.code, each.participant)))


def supplies(look: ReadSnapshot, viewer: Viewer, since_ms: int) -> tuple[Supply, ...]:
    """Return each asset's supply, its issuer and the amount issued since `since_ms`. Supervisors
    only.
    """
    if not viewer.everything:
        return ()
    held, table = _held(look), look.tables.assets.c
    caps = {asset.code: asset.supply_cap_minor for asset in look.genesis.assets}
    for settled in rule_changes(look):
        if settled.height <= look.as_of.height:
            caps |= {asset.code: asset.supply_cap_minor for asset in settled.change.assets}
    known = look.connection.execute(
        select(table.number, table.code, table.issuer).where(table.exponent.is_not(None))
    ).all()
    codes = assets(look, [row.number for row in known])
    fresh = _settled_since(look, codes, since_ms, issued(look))
    redemptions = removals(look) & (look.tables.payments.c.kind == REDEEM)
    redeemed = _settled_since(look, codes, since_ms, redemptions)
    found = [
        Supply(
            asset=codes[row.number],
            participant=row.issuer,
            bank=bank_name(look, row.issuer),
            issued_minor=sum(minor for (_, asset), minor in held.items() if asset == row.number),
            with_issuer_minor=held.get((row.issuer, row.number), 0),
            fresh_minor=fresh[row.number],
            cap_minor=caps[row.code],
            redeemed_minor=redeemed[row.number],
        )
        for row in known
        if row.code in caps
    ]
    return tuple(sorted(found, key=lambda each: each.asset.code))


def _held(look: ReadSnapshot) -> Mapping[tuple[int, int], int]:
    """Return the total balance for each (bank, asset), using one index seek per pair."""
    holdings, banks, table = look.tables.holdings.c, look.tables.banks, look.tables.assets
    balance = (
        select(holdings.balance_minor)
        .where(
            holdings.bank == banks.c.number,
            holdings.asset == table.c.number,
            holdings.quarter <= look.as_of.time_ms // QUARTER_MS,
        )
        .order_by(holdings.quarter.desc())
        .limit(1)
        .scalar_subquery()
    )
    rows = look.connection.execute(
        select(banks.c.number, table.c.number.label("asset"), balance.label("minor")).join_from(
            banks, table, table.c.exponent.is_not(None)
        )
    )
    return {(row.number, row.asset): row.minor for row in rows if row.minor is not None}


def _settled_since(
    look: ReadSnapshot, numbers: Iterable[int], since_ms: int, of_kind: ColumnElement[bool]
) -> Mapping[int, int]:
    payments = look.tables.payments.c
    first, last = (
        first_position_in(height_at(look, since_ms - 1) + 1),
        last_position_in(look.as_of.height),
    )
    return {
        number: int(
            look.connection.scalar(
                select(func.sum(payments.amount_minor)).where(
                    of_kind,
                    payments.asset == number,
                    payments.position.between(first, last),
                    payments.status == int(Status.SETTLED),
                )
            )
            or 0
        )
        for number in numbers
    }
