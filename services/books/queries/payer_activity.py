"""Summarizes what a payer has sent since one of their payments was held.

A reviewer needs this to notice a payer who splits the held amount into payments below the limit.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from sqlalchemy import select

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.cursor import last_position_in
from tallystick.services.books.projection.writer_cache import NO_ASSET
from tallystick.services.books.queries.index_ranges import (
    assets_held,
    is_payer_entry,
    of_entry,
    settled,
)
from tallystick.services.books.queries.name_lookup import assets
from tallystick.services.books.queries.reserved_funds import is_review
from tallystick.services.books.queries.row_mapping import AnyRow
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Asset, PayerActivity

SETTLED_MAX: Final = 1_000
"""Maximum number of recent settled payments counted per payer and asset."""


def activity_since(
    look: ReadSnapshot, holds: Sequence[AnyRow]
) -> dict[bytes, tuple[PayerActivity, ...]]:
    """For each held payment, summarize by asset what its payer has sent since the hold began.

    `holds` are rows of the `waits` table. The result is keyed by transaction digest.
    """
    by_payer: dict[int, list[AnyRow]] = defaultdict(list)
    for hold in holds:
        by_payer[hold.payer].append(hold)
    found = {}
    for payer, own in by_payer.items():
        later = _later_payments(look, payer, min(hold.position for hold in own))
        for hold in own:
            summaries = (_summary(hold, asset, rows) for asset, rows in later.items())
            found[hold.digest] = tuple(each for each in summaries if each.payments or each.held)
    return found


def _later_payments(look: ReadSnapshot, payer: int, after: int) -> Mapping[Asset, Sequence[AnyRow]]:
    """Return the payer's settled and still-held payments after a position, by asset, newest
    first.
    """
    entries, payments, waits = look.tables.entries.c, look.tables.payments.c, look.tables.waits.c
    end = last_position_in(look.as_of.height)
    columns = select(payments.position, payments.payee, payments.amount_minor, payments.status)
    paid = columns.join_from(look.tables.entries, look.tables.payments, of_entry(look)).where(
        entries.account == payer,
        is_payer_entry(look),
        entries.position.between(after + 1, end),
        settled(look),
    )
    held = columns.add_columns(waits.asset).join_from(
        look.tables.waits,
        look.tables.payments,
        (payments.position == waits.position) & (payments.leg == waits.leg),
    )
    open_holds = look.connection.execute(
        held.where(
            waits.payer == payer,
            is_review(look),
            waits.position.between(after + 1, end),
            waits.ended.is_(None) | (waits.ended > end),
        )
    ).all()
    named = assets(look, [each for each in assets_held(look, payer) if each != NO_ASSET])
    found = {}
    for number, asset in sorted(named.items(), key=lambda pair: pair[1].code):
        newest = paid.where(entries.asset == number).order_by(entries.position.desc())
        rows = look.connection.execute(newest.limit(SETTLED_MAX + 1)).all()
        found[asset] = [*rows, *(each for each in open_holds if each.asset == number)]
    return found


def _summary(hold: AnyRow, asset: Asset, rows: Sequence[AnyRow]) -> PayerActivity:
    paid, held = [], []
    since, payee = hold.position, hold.payee
    for position, to, minor, status, *_ in rows:
        if position <= since:
            continue
        if status == Status.SETTLED:
            paid.append((to, minor))
        else:
            held.append(minor)
    counted = paid[:SETTLED_MAX]
    to_payee = [minor for to, minor in counted if to == payee]
    return PayerActivity(
        asset=asset,
        payments=len(counted),
        total_minor=sum(minor for _, minor in counted),
        to_this_payee=len(to_payee),
        to_this_payee_minor=sum(to_payee),
        is_partial=len(paid) > SETTLED_MAX,
        held=len(held),
        held_minor=sum(held),
    )
