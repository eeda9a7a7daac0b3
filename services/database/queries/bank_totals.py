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

from tallystick.common.time_units import DAY_MS
from tallystick.network.wire.errors import bad_request_error
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.services.database.queries.name_lookup import (
    assets_by_number,
    bank_name,
    lookup_asset_number,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import QUARTER_MS, SETTLED
from tallystick.services.database.view_models import Flow, RejectionCount, ThroughputInterval
from tallystick.services.database.visibility import Viewer

DAYS_MAX: Final = 7
"""Maximum length of a period, in days."""
BASELINE_DAYS: Final = 7
"""Number of preceding days that are averaged to get the baseline."""
_DAY_QUARTERS: Final = 96
_MISSED_DEADLINE_REASONS: Final = frozenset(
    reason.number
    for reason in (
        RejectReason.SETTLE_BY_PASSED,
        RejectReason.NOT_FUNDED,
        RejectReason.UNSETTLED_AT_CLOSE,
    )
)


def list_bank_flows(
    snapshot: ReadSnapshot, viewer: Viewer, from_ms: int, to_ms: int
) -> tuple[Flow, ...]:
    """Return what each bank sent and received of each asset between two times, sorted by asset and
    bank.
    """
    table = snapshot.tables.flows.c
    rows = snapshot.connection.execute(
        select(snapshot.tables.flows)
        .where(
            *_visible_bank_conditions(snapshot, viewer),
            *_period_conditions(snapshot, from_ms, to_ms),
            table.asset != 0,
        )
        .order_by(table.asset, table.bank, table.quarter)
    ).all()
    assets = assets_by_number(snapshot, {row.asset for row in rows})
    rows_by_asset_bank: defaultdict[tuple[int, int], list[Row[Any]]] = defaultdict(list)
    for row in rows:
        if row.asset in assets and row.bank >= 0:
            rows_by_asset_bank[row.asset, row.bank].append(row)
    bank_flows = []
    for (asset, bank), bank_rows in rows_by_asset_bank.items():
        settled_rows = [row for row in bank_rows if row.reason == SETTLED]
        rejected_rows = [row for row in bank_rows if row.reason != SETTLED]
        bank_flows.append(
            Flow(
                participant=bank,
                bank=bank_name(snapshot, bank),
                asset=assets[asset],
                in_minor=sum(row.in_minor for row in settled_rows),
                out_minor=sum(row.out_minor for row in settled_rows),
                payments=sum(row.payments for row in settled_rows),
                refused=sum(row.payments for row in rejected_rows),
                liquidity_max_minor=_peak_net_outflow(settled_rows),
                timed=sum(row.timed for row in settled_rows),
                timed_minor=sum(row.timed_minor for row in settled_rows),
                missed=sum(
                    row.timed for row in rejected_rows if row.reason in _MISSED_DEADLINE_REASONS
                ),
            )
        )
    return tuple(sorted(bank_flows, key=lambda flow: (flow.asset.code, flow.participant)))


def _peak_net_outflow(quarters: Iterable[Row[Any]]) -> int:
    """Return a bank's peak net outflow: the most by which its payments sent exceeded those
    received.

    `quarters` must be in chronological order.
    """
    net_minor = lowest_minor = 0
    for row in quarters:
        lowest_minor = min(lowest_minor, net_minor + row.lowest_minor)
        net_minor += row.in_minor - row.out_minor
    return -lowest_minor


def list_throughput(
    snapshot: ReadSnapshot, viewer: Viewer, asset: str, from_ms: int, to_ms: int
) -> tuple[ThroughputInterval, ...]:
    """Return the settled volume of an asset per 15-minute interval, omitting empty intervals."""
    table = snapshot.tables.flows.c
    rows = snapshot.connection.execute(
        select(table.quarter, table.out_minor, table.payments)
        .where(
            *_visible_bank_conditions(snapshot, viewer),
            *_period_conditions(snapshot, from_ms, to_ms),
            table.asset == lookup_asset_number(snapshot, asset),
            table.reason == SETTLED,
            table.payments > 0,
        )
        .order_by(table.quarter)
    ).all()
    intervals = []
    for quarter, group in groupby(rows, key=lambda row: row.quarter):
        quarter_rows = list(group)
        settled_minor = sum(row.out_minor for row in quarter_rows)
        payment_count = sum(row.payments for row in quarter_rows)
        intervals.append(ThroughputInterval(quarter * QUARTER_MS, settled_minor, payment_count))
    return tuple(intervals)


def _round_up_to_quarter_hour(time_ms: int) -> int:
    """Return the number of the first 15-minute interval that begins at or after a time."""
    return (time_ms + QUARTER_MS - 1) // QUARTER_MS


def count_rejections(
    snapshot: ReadSnapshot, viewer: Viewer, from_ms: int, to_ms: int
) -> tuple[RejectionCount, ...]:
    """Count the payments that did not settle, by reason and asset, most frequent first.

    Each count comes with the baseline for the same time of day.
    """
    table = snapshot.tables.flows.c
    first_quarter = from_ms // QUARTER_MS
    end_quarter = _round_up_to_quarter_hour(min(to_ms, snapshot.as_of.time_ms + 1))
    rows = snapshot.connection.execute(
        select(table.quarter, table.reason, table.asset, table.payments, table.out_minor).where(
            *_visible_bank_conditions(snapshot, viewer),
            *_period_conditions(snapshot, from_ms, to_ms, BASELINE_DAYS),
            table.reason != SETTLED,
        )
    ).all()
    assets = assets_by_number(snapshot, {row.asset for row in rows})
    period_counts: defaultdict[tuple[int, int], int] = defaultdict(int)
    amounts: defaultdict[tuple[int, int], int] = defaultdict(int)
    baseline_counts: defaultdict[tuple[int, int], int] = defaultdict(int)
    for row in rows:
        key = row.reason, row.asset
        if row.quarter >= first_quarter:
            period_counts[key] += row.payments
            amounts[key] += row.out_minor
        elif (row.quarter - first_quarter) % _DAY_QUARTERS < end_quarter - first_quarter:
            # The row is from the same time of day on an earlier day.
            baseline_counts[key] += row.payments
    counts = [
        RejectionCount(
            reason=BY_NUMBER[reason],
            asset=assets.get(asset),
            payments=period_counts[reason, asset],
            asked_minor=amounts[reason, asset],
            usual=baseline_counts[reason, asset] / BASELINE_DAYS,
        )
        for reason, asset in period_counts.keys() | baseline_counts.keys()
        if reason in BY_NUMBER  # skip reasons added by a later release
    ]
    return tuple(
        sorted(counts, key=lambda count: (-count.payments, count.reason.number, str(count.asset)))
    )


def _visible_bank_conditions(
    snapshot: ReadSnapshot, viewer: Viewer
) -> Sequence[ColumnElement[bool]]:
    """Return SQL conditions that match only the banks whose totals the viewer may see."""
    if viewer.everything:
        return ()
    bank = -2 if viewer.bank is None else viewer.bank  # matches no bank
    return (snapshot.tables.flows.c.bank == bank,)


def _period_conditions(
    snapshot: ReadSnapshot, from_ms: int, to_ms: int, days_before: int = 0
) -> Sequence[ColumnElement[bool]]:
    """Return SQL conditions that select the 15-minute intervals that overlap a period.

    `days_before` extends the period back by that many days.
    """
    if not 0 <= to_ms - from_ms <= DAYS_MAX * DAY_MS:
        raise bad_request_error(
            f"The period for bank totals must be between 0 and {DAYS_MAX} days long."
        )
    quarter = snapshot.tables.flows.c.quarter
    begin_ms = from_ms - days_before * DAY_MS
    return quarter >= begin_ms // QUARTER_MS, quarter < _round_up_to_quarter_hour(to_ms)
