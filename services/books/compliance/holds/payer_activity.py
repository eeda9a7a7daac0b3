"""Summarizes what a payer has sent since one of their payments was held.

A reviewer needs this to notice a payer who splits the held amount into payments below the limit.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from sqlalchemy import select

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.database.cursor import last_block_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import Asset, PayerActivity
from tallystick.services.books.index.projection.writer_cache import NO_ASSET
from tallystick.services.books.queries.index_ranges import (
    entry_join_condition,
    list_assets_with_entries,
    payer_entry_condition,
    settled_condition,
)
from tallystick.services.books.queries.name_lookup import assets_by_number
from tallystick.services.books.queries.reserved_funds import held_for_review_condition
from tallystick.services.books.queries.row_mapping import AnyRow

SETTLED_MAX: Final = 1_000
"""Maximum number of recent settled payments counted per payer and asset."""


def summarize_activity_since_holds(
    snapshot: ReadSnapshot, holds: Sequence[AnyRow]
) -> dict[bytes, tuple[PayerActivity, ...]]:
    """For each held payment, summarize by asset what its payer has sent since the hold began.

    `holds` are rows of the `waits` table. The result is keyed by transaction digest.
    """
    holds_by_payer: dict[int, list[AnyRow]] = defaultdict(list)
    for hold in holds:
        holds_by_payer[hold.payer].append(hold)
    activity_by_digest = {}
    for payer, payer_holds in holds_by_payer.items():
        later_payments = _load_later_payments(
            snapshot, payer, min(hold.position for hold in payer_holds)
        )
        for hold in payer_holds:
            summaries = (
                _summarize_activity(hold, asset, rows) for asset, rows in later_payments.items()
            )
            activity_by_digest[hold.digest] = tuple(
                summary for summary in summaries if summary.payments or summary.held
            )
    return activity_by_digest


def _load_later_payments(
    snapshot: ReadSnapshot, payer: int, after_position: int
) -> Mapping[Asset, Sequence[AnyRow]]:
    """Return the payer's settled and still-held payments after a position, by asset, newest
    first.
    """
    entries = snapshot.tables.entries.c
    payments = snapshot.tables.payments.c
    waits = snapshot.tables.waits.c
    end_position = last_block_position(snapshot.as_of.height)
    base_query = select(payments.position, payments.payee, payments.amount_minor, payments.status)
    settled_query = base_query.join_from(
        snapshot.tables.entries, snapshot.tables.payments, entry_join_condition(snapshot)
    ).where(
        entries.account == payer,
        payer_entry_condition(snapshot),
        entries.position.between(after_position + 1, end_position),
        settled_condition(snapshot),
    )
    held_query = base_query.add_columns(waits.asset).join_from(
        snapshot.tables.waits,
        snapshot.tables.payments,
        (payments.position == waits.position) & (payments.leg == waits.leg),
    )
    open_holds = snapshot.connection.execute(
        held_query.where(
            waits.payer == payer,
            held_for_review_condition(snapshot),
            waits.position.between(after_position + 1, end_position),
            waits.ended.is_(None) | (waits.ended > end_position),
        )
    ).all()
    asset_numbers = [
        number for number in list_assets_with_entries(snapshot, payer) if number != NO_ASSET
    ]
    held_assets = assets_by_number(snapshot, asset_numbers)
    rows_by_asset = {}
    for number, asset in sorted(held_assets.items(), key=lambda pair: pair[1].code):
        query = settled_query.where(entries.asset == number).order_by(entries.position.desc())
        rows = snapshot.connection.execute(query.limit(SETTLED_MAX + 1)).all()
        rows_by_asset[asset] = [*rows, *(hold for hold in open_holds if hold.asset == number)]
    return rows_by_asset


def _summarize_activity(hold: AnyRow, asset: Asset, rows: Sequence[AnyRow]) -> PayerActivity:
    """Total the payer's settled and held payments that came after a hold."""
    settled_payments = []
    held_amounts = []
    hold_position = hold.position
    payee = hold.payee
    for position, row_payee, amount_minor, status, *_ in rows:
        if position <= hold_position:
            continue
        if status == Status.SETTLED:
            settled_payments.append((row_payee, amount_minor))
        else:
            held_amounts.append(amount_minor)
    counted_payments = settled_payments[:SETTLED_MAX]
    amounts_to_payee = [
        amount_minor for row_payee, amount_minor in counted_payments if row_payee == payee
    ]
    return PayerActivity(
        asset=asset,
        payments=len(counted_payments),
        total_minor=sum(amount_minor for _, amount_minor in counted_payments),
        to_this_payee=len(amounts_to_payee),
        to_this_payee_minor=sum(amounts_to_payee),
        is_partial=len(settled_payments) > SETTLED_MAX,
        held=len(held_amounts),
        held_minor=sum(held_amounts),
    )
