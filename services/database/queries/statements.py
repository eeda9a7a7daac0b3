"""An account's totals (opening + in - out = closing), turnover and balance chart for a period.

The individual entries are paged separately by `history`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from typing import Final

from sqlalchemy import func, or_, select

from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.wire.errors import bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.cursor import (
    decode_position,
    first_block_position,
    last_block_position,
)
from tallystick.services.database.markers import marker_condition
from tallystick.services.database.queries.account_history import resolve_height
from tallystick.services.database.queries.index_ranges import (
    list_assets_with_entries,
    unsettled_condition,
)
from tallystick.services.database.queries.index_scan import PositionSpan
from tallystick.services.database.queries.name_lookup import (
    assets_by_number,
    lookup_asset_number,
    require_readable_account,
)
from tallystick.services.database.queries.periods import Period, resolve_period
from tallystick.services.database.queries.reserved_funds import reserves_funds_condition
from tallystick.services.database.queries.running_totals import (
    BalancePoint,
    fetch_running_totals,
    find_lowest_balance,
    sample_balances,
)
from tallystick.services.database.queries.totals_cache import TOTALS, get_or_compute_sums
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Asset, Point, Totals
from tallystick.services.database.visibility import Viewer

POINTS_MAX: Final = 1_000
"""Maximum number of points in a balance chart, which is more than a screen can show."""


@dataclass(frozen=True, slots=True)
class Turnover:
    """The settled amounts that an account received and paid in one asset during a period, and the
    funds reserved for its held payments.

    Opening balance + received - paid - `newly_reserved_minor` = closing balance.

    A reservation reduces the balance immediately, and whatever is not paid returns at its end.
    `Totals` counts both movements, because it explains the balance. Turnover counts neither, and
    counts a released payment in the period of its release.
    """

    received_minor: int = 0
    paid_minor: int = 0
    reserved_before_minor: int = 0
    """Funds reserved for held payments at the start of the period."""
    reserved_after_minor: int = 0

    @property
    def newly_reserved_minor(self) -> int:
        """The increase in reserved funds over the period. Negative if they decreased."""
        return self.reserved_after_minor - self.reserved_before_minor


def fetch_statement_totals(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    first_height: int,
    last_height: int,
    asset: str | None = None,
) -> tuple[Totals, ...]:
    """Return the account's totals for blocks `first_height` to `last_height`, sorted by asset code.

    Covers `asset`, or every asset that the account has held. `last_height` = `first_height` - 1
    denotes a period without blocks. Raises `Refused(BAD_REQUEST)` if `last_height` is lower than
    that.
    """
    account_number = require_readable_account(snapshot, viewer, account)
    if not 1 <= first_height <= last_height + 1:
        raise bad_request_error(
            "Invalid block range: the first block must be at least 1 and not after the last block."
        )
    resolve_height(snapshot, last_height)
    asset_filter = None if asset is None else lookup_asset_number(snapshot, asset)

    def compute_totals() -> tuple[Totals, ...]:
        asset_ids = [
            asset_id
            for asset_id in list_assets_with_entries(snapshot, account_number)
            if asset_filter in (None, asset_id)
        ]
        held_assets = assets_by_number(snapshot, asset_ids)
        span = PositionSpan(first_block_position(first_height), last_block_position(last_height))
        asset_totals = [
            _compute_asset_totals(snapshot, account_number, asset_id, held_asset, span)
            for asset_id, held_asset in held_assets.items()
        ]
        return tuple(sorted(asset_totals, key=lambda totals: totals.asset.code))

    cache_key = "totals", first_height, asset
    return get_or_compute_sums(
        snapshot, (account, account_number), cache_key, last_height, TOTALS, compute_totals
    )


def _compute_asset_totals(
    snapshot: ReadSnapshot, account: int, asset_id: int, asset: Asset, span: PositionSpan
) -> Totals:
    opening = fetch_running_totals(snapshot, account, asset_id, span.low - 1)
    closing = fetch_running_totals(snapshot, account, asset_id, span.high)
    out_minor = closing.out_minor - opening.out_minor
    lowest = find_lowest_balance(snapshot, account, asset_id, span)
    has_fallen = lowest is not None and lowest.balance_minor < opening.balance_minor
    entry_count = closing.number - opening.number
    return Totals(
        asset=asset,
        opening_minor=opening.balance_minor,
        in_minor=closing.balance_minor - opening.balance_minor + out_minor,
        out_minor=out_minor,
        closing_minor=closing.balance_minor,
        payments=entry_count - _count_markers(snapshot, account, asset_id, span),
        lowest_minor=lowest.balance_minor if lowest and has_fallen else opening.balance_minor,
        lowest_at=decode_position(lowest.position) if lowest and has_fallen else None,
    )


def _count_markers(snapshot: ReadSnapshot, account: int, asset: int, span: PositionSpan) -> int:
    """Count the account's markers, using the partial index of its unsettled payments."""
    payments = snapshot.tables.payments.c
    markers = select(func.count()).where(
        payments.payer == account,
        unsettled_condition(snapshot),
        payments.position.between(span.low, span.high),
        payments.asset == asset,
        payments.reason != RejectReason.UNKNOWN_ASSET.number,  # its entry is in no asset
        marker_condition(snapshot.tables.payments),
    )
    return snapshot.connection.scalar(markers) or 0


def compute_turnover(
    snapshot: ReadSnapshot, account: int, totals: Totals, first_height: int, last_height: int
) -> Turnover:
    """Return the turnover of an account, given its totals for the same blocks."""
    waits = snapshot.tables.waits.c
    payments = snapshot.tables.payments.c
    period_start = first_block_position(first_height)
    period_end = last_block_position(last_height)
    hold_end_conditions = payments.position == waits.ended, payments.leg == waits.leg
    settled_amount = select(payments.amount_minor).where(
        *hold_end_conditions, payments.status == int(Status.SETTLED)
    )
    holds = snapshot.connection.execute(
        select(
            waits.amount_minor, waits.position, waits.ended, settled_amount.scalar_subquery()
        ).where(
            reserves_funds_condition(snapshot),
            waits.payer == account,
            waits.position <= period_end,
            waits.asset == lookup_asset_number(snapshot, totals.asset.code),
            or_(waits.ended.is_(None), waits.ended >= period_start),
        )
    )
    # The totals count reserving and releasing funds as movements. Keep only what settled.
    received = totals.in_minor
    paid = totals.out_minor
    reserved_before = 0
    reserved_after = 0
    for held_minor, start_position, end_position, settled_minor in holds:
        if start_position < period_start:
            reserved_before += held_minor
        else:
            paid -= held_minor
        if end_position is None or end_position > period_end:
            reserved_after += held_minor
        else:
            paid += settled_minor or 0
            received -= held_minor - (settled_minor or 0)
    return Turnover(received, paid, reserved_before, reserved_after)


def fetch_balance_curve(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    asset: str,
    from_ms: int,
    to_ms: int,
    points: int = 200,
) -> tuple[Point, ...]:
    """Return the points of a step chart of the account's balance from `from_ms` to `to_ms`.

    The chart has the opening balance, at most `points` changes, and the closing or current balance.
    If there are more changes, each step shows the lowest balance in its interval.
    """
    return fetch_period_balance_curve(
        snapshot, viewer, account, asset, resolve_period(snapshot, from_ms, to_ms), points
    )


def fetch_period_balance_curve(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    asset: str,
    period: Period,
    points: int = 200,
) -> tuple[Point, ...]:
    """Like `fetch_balance_curve`, but for a period's blocks. A netting pass is one step."""
    account_number = require_readable_account(snapshot, viewer, account)
    from_ms, to_ms = period.begin_ms, period.end_ms
    if not (1 <= points <= POINTS_MAX and from_ms < to_ms):
        raise bad_request_error(
            f"A balance chart requires 1 to {POINTS_MAX} points and a start time before the "
            "end time."
        )
    asset_id = lookup_asset_number(snapshot, asset)
    span = PositionSpan(
        first_block_position(period.first_height), last_block_position(period.last_height)
    )
    opening_minor = fetch_running_totals(
        snapshot, account_number, asset_id, span.low - 1
    ).balance_minor
    closing_minor = fetch_running_totals(
        snapshot, account_number, asset_id, span.high
    ).balance_minor
    end_ms = max(from_ms, min(to_ms, snapshot.as_of.time_ms))
    balances = _collapse_netting_passes(
        snapshot, sample_balances(snapshot, account_number, asset_id, span)
    )
    previous_balances = (opening_minor, *(sample.balance_minor for sample in balances))
    changes = [
        point
        for point, previous_minor in zip(balances, previous_balances, strict=False)
        if point.balance_minor != previous_minor
    ]
    steps = _downsample_changes(changes, from_ms, end_ms, points)
    return (
        Point(from_ms, opening_minor),
        *(Point(min(point.time_ms, end_ms), point.balance_minor) for point in steps),
        Point(end_ms, closing_minor),
    )


def _collapse_netting_passes(
    snapshot: ReadSnapshot, balances: list[BalancePoint]
) -> list[BalancePoint]:
    """Keep only the last balance of each netting pass. The account never had the earlier ones."""
    same_block_positions = [
        point.position
        for point, next_point in pairwise(balances)
        if decode_position(point.position).height == decode_position(next_point.position).height
    ]
    if not same_block_positions:
        return balances
    payments = snapshot.tables.payments.c
    netted_query = select(payments.position).where(
        payments.position.in_(same_block_positions),
        payments.cause == int(Cause.FUNDED),
        payments.status == int(Status.SETTLED),
    )
    netted_positions = set(snapshot.connection.scalars(netted_query))
    return [point for point in balances if point.position not in netted_positions]


def _downsample_changes(
    changes: Sequence[BalancePoint], from_ms: int, end_ms: int, points: int
) -> Iterator[BalancePoint]:
    """Reduce `changes` to at most `points` values by taking the lowest balance in equal time
    intervals.
    """
    if len(changes) <= points:
        yield from changes
        return
    duration_ms = end_ms - from_ms + 1
    buckets = groupby(changes, key=lambda point: (point.time_ms - from_ms) * points // duration_ms)
    for _, bucket in buckets:
        yield min(bucket, key=lambda point: point.balance_minor)


def build_empty_totals(asset: Asset) -> Totals:
    """Return the totals of an account that has never held the asset."""
    return Totals(
        asset=asset,
        opening_minor=0,
        in_minor=0,
        out_minor=0,
        closing_minor=0,
        payments=0,
        lowest_minor=0,
        lowest_at=None,
    )
