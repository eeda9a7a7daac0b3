"""Per-bank totals over up to a week: amounts sent and received, liquidity used and rejections.

Totals come from `tables.flows`, which has one row per bank, asset and 15-minute interval, so a day
with millions of payments takes a few hundred rows. Periods are rounded outward to whole intervals.
A supervisor sees all banks, a bank sees only itself, and an account-bound token sees no totals.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Any, Final

from sqlalchemy import ColumnElement, Row, select

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.services.books.projection.bank_flows import QUARTER_MS, SETTLED
from tallystick.services.books.queries.name_lookup import asset_number, assets, bank_name
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Flow, RejectionCount, ThroughputInterval
from tallystick.services.books.visibility import Viewer

DAYS_MAX: Final = 7
"""Maximum length of a period, in days."""
BASELINE_DAYS: Final = 7
"""Number of preceding days that are averaged to get the baseline."""
_DAY_MS: Final = 86_400_000
_DAY_QUARTERS: Final = 96
_MISSED: Final = frozenset(
    each.number
    for each in (
        RejectReason.SETTLE_BY_PASSED,
        RejectReason.NOT_FUNDED,
        RejectReason.UNSETTLED_AT_CLOSE,
    )
)


def flows(look: ReadSnapshot, viewer: Viewer, from_ms: int, to_ms: int) -> tuple[Flow, ...]:
    """Return what each bank sent and received of each asset between two times, sorted by asset and
    bank.
    """
    table = look.tables.flows.c
    rows = look.connection.execute(
        select(look.tables.flows)
        .where(*_visible_banks(look, viewer), *_within(look, from_ms, to_ms), table.asset != 0)
        .order_by(table.asset, table.bank, table.quarter)
    ).all()
    codes = assets(look, {row.asset for row in rows})
    days: defaultdict[tuple[int, int], list[Row[Any]]] = defaultdict(list)
    for row in rows:
        if row.asset in codes and row.bank >= 0:
            days[row.asset, row.bank].append(row)
    found = []
    for (asset, bank), quarters in days.items():
        settled = [row for row in quarters if row.reason == SETTLED]
        refused = [row for row in quarters if row.reason != SETTLED]
        found.append(
            Flow(
                participant=bank,
                bank=bank_name(look, bank),
                asset=codes[asset],
                in_minor=sum(row.in_minor for row in settled),
                out_minor=sum(row.out_minor for row in settled),
                payments=sum(row.payments for row in settled),
                refused=sum(row.payments for row in refused),
                liquidity_max_minor=_liquidity_max(settled),
                timed=sum(row.timed for row in settled),
                timed_minor=sum(row.timed_minor for row in settled),
                missed=sum(row.timed for row in refused if row.reason in _MISSED),
            )
        )
    return tuple(sorted(found, key=lambda flow: (flow.asset.code, flow.participant)))


def _liquidity_max(quarters: Iterable[Row[Any]]) -> int:
    """Return a bank's peak net outflow: the most by which its payments sent exceeded those
    received.

    `quarters` must be in chronological order.
    """
    net = lowest = 0
    for row in quarters:
        lowest = min(lowest, net + row.lowest_minor)
        net += row.in_minor - row.out_minor
    return -lowest


def throughput(
    look: ReadSnapshot, viewer: Viewer, asset: str, from_ms: int, to_ms: int
) -> tuple[ThroughputInterval, ...]:
    """Return the settled volume of an asset per 15-minute interval, omitting empty intervals."""
    table = look.tables.flows.c
    rows = look.connection.execute(
        select(table.quarter, table.out_minor, table.payments)
        .where(
            *_visible_banks(look, viewer),
            *_within(look, from_ms, to_ms),
            table.asset == asset_number(look, asset),
            table.reason == SETTLED,
            table.payments > 0,
        )
        .order_by(table.quarter)
    ).all()
    return tuple(
        ThroughputInterval(
            quarter * QUARTER_MS,
            sum(row.out_minor for row in its),
            sum(row.payments for row in its),
        )
        for quarter, its in ((at, list(each)) for at, each in groupby(rows, key=_quarter_of))
    )


def _quarter_of(row: Row[Any, Any, Any]) -> int:
    return int(row.quarter)


def rejection_counts(
    look: ReadSnapshot, viewer: Viewer, from_ms: int, to_ms: int
) -> tuple[RejectionCount, ...]:
    """Count the payments that did not settle, by reason and asset, most frequent first.

    Each count comes with the baseline for the same time of day.
    """
    table = look.tables.flows.c
    low, high = from_ms // QUARTER_MS, -(-min(to_ms, look.as_of.time_ms + 1) // QUARTER_MS)
    rows = look.connection.execute(
        select(table.quarter, table.reason, table.asset, table.payments, table.out_minor).where(
            *_visible_banks(look, viewer),
            *_within(look, from_ms, to_ms, BASELINE_DAYS),
            table.reason != SETTLED,
        )
    ).all()
    codes = assets(look, {row.asset for row in rows})
    now: defaultdict[tuple[int, int], list[int]] = defaultdict(lambda: [0, 0])
    usual: defaultdict[tuple[int, int], int] = defaultdict(int)
    for row in rows:
        key = row.reason, row.asset
        if row.quarter >= low:
            now[key][0] += row.payments
            now[key][1] += row.out_minor
        elif (row.quarter - low) % _DAY_QUARTERS < high - low:
            usual[key] += row.payments
    found = [
        RejectionCount(
            reason=BY_NUMBER[reason],
            asset=codes.get(asset),
            payments=now[reason, asset][0],
            asked_minor=now[reason, asset][1],
            usual=usual[reason, asset] / BASELINE_DAYS,
        )
        for reason, asset in now.keys() | usual.keys()
        if reason in BY_NUMBER  # skip reasons added by a later release
    ]
    return tuple(
        sorted(found, key=lambda each: (-each.payments, each.reason.number, str(each.asset)))
    )


def _visible_banks(look: ReadSnapshot, viewer: Viewer) -> Sequence[ColumnElement[bool]]:
    """Return SQL conditions that match only the banks whose totals the viewer may see."""
    if viewer.everything:
        return ()
    bank = -2 if viewer.bank is None else viewer.bank  # matches no bank
    return (look.tables.flows.c.bank == bank,)


def _within(
    look: ReadSnapshot, from_ms: int, to_ms: int, days_before: int = 0
) -> Sequence[ColumnElement[bool]]:
    """Return SQL conditions that select the 15-minute intervals that overlap a period.

    `days_before` extends the period back by that many days.
    """
    if not 0 <= to_ms - from_ms <= DAYS_MAX * _DAY_MS:
        raise Refused(
            RejectReason.BAD_REQUEST,
            f"The period for bank totals must be between 0 and {DAYS_MAX} days long.",
        )
    quarter, begin_ms = look.tables.flows.c.quarter, from_ms - days_before * _DAY_MS
    return quarter >= begin_ms // QUARTER_MS, quarter < -(-to_ms // QUARTER_MS)
