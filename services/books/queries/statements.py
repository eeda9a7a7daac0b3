"""Statement totals (opening + in - out = closing) and balance charts for an account over a period.

The individual entries are paged separately by `history`.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from typing import Final

from sqlalchemy import func, select

from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import first_position_in, last_position_in, place_at
from tallystick.services.books.markers import marker_condition
from tallystick.services.books.queries.account_history import resolve_height
from tallystick.services.books.queries.index_ranges import assets_held, unsettled
from tallystick.services.books.queries.index_scan import PositionSpan
from tallystick.services.books.queries.name_lookup import (
    asset_number,
    assets,
    require_readable_account,
)
from tallystick.services.books.queries.periods import Period, period_between
from tallystick.services.books.queries.running_totals import (
    BalancePoint,
    lowest_balance,
    running_totals_at,
    sampled_balances,
)
from tallystick.services.books.queries.totals_cache import TOTALS, cached_sums
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Asset, Point, Totals
from tallystick.services.books.visibility import Viewer

POINTS_MAX: Final = 1_000
"""Maximum number of points in a balance chart, which is more than a screen can show."""


def statement(
    look: ReadSnapshot,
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
    number = require_readable_account(look, viewer, account)
    if not 1 <= first_height <= last_height + 1:
        raise Refused(
            RejectReason.BAD_REQUEST,
            "Invalid block range: the first block must be at least 1 and not after the last block.",
        )
    resolve_height(look, last_height)
    chosen = None if asset is None else asset_number(look, asset)

    def compute() -> tuple[Totals, ...]:
        held = assets(look, [each for each in assets_held(look, number) if chosen in (None, each)])
        span = PositionSpan(first_position_in(first_height), last_position_in(last_height))
        found = [_totals(look, number, *each, span) for each in held.items()]
        return tuple(sorted(found, key=lambda totals: totals.asset.code))

    about = "totals", first_height, asset
    return cached_sums(look, (account, number), about, last_height, TOTALS, compute)


def _totals(
    look: ReadSnapshot, account: int, number: int, asset: Asset, span: PositionSpan
) -> Totals:
    before = running_totals_at(look, account, number, span.low - 1)
    after = running_totals_at(look, account, number, span.high)
    out_minor = after.sent_since(before)
    low = lowest_balance(look, account, number, span)
    fell = low is not None and low.balance_minor < before.balance_minor
    return Totals(
        asset=asset,
        opening_minor=before.balance_minor,
        in_minor=after.balance_minor - before.balance_minor + out_minor,
        out_minor=out_minor,
        closing_minor=after.balance_minor,
        payments=after.number - before.number - _count_markers(look, account, number, span),
        lowest_minor=low.balance_minor if low and fell else before.balance_minor,
        lowest_at=place_at(low.position) if low and fell else None,
    )


def _count_markers(look: ReadSnapshot, account: int, asset: int, span: PositionSpan) -> int:
    """Count the account's markers, using the partial index of its unsettled payments."""
    payments = look.tables.payments.c
    markers = select(func.count()).where(
        payments.payer == account,
        unsettled(look),
        payments.position.between(span.low, span.high),
        payments.asset == asset,
        payments.reason != RejectReason.UNKNOWN_ASSET.number,  # its entry is in no asset
        marker_condition(look.tables.payments),
    )
    return look.connection.scalar(markers) or 0


def curve(
    look: ReadSnapshot,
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
    return period_curve(look, viewer, account, asset, period_between(look, from_ms, to_ms), points)


def period_curve(
    look: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    asset: str,
    period: Period,
    points: int = 200,
) -> tuple[Point, ...]:
    """Like `curve`, but for a period's blocks. A netting pass is one step."""
    number = require_readable_account(look, viewer, account)
    from_ms, to_ms = period.begin_ms, period.end_ms
    if not (1 <= points <= POINTS_MAX and from_ms < to_ms):
        raise Refused(
            RejectReason.BAD_REQUEST,
            f"A balance chart requires 1 to {POINTS_MAX} points and a start time before the "
            "end time.",
        )
    code = asset_number(look, asset)
    span = PositionSpan(
        first_position_in(period.first_height), last_position_in(period.last_height)
    )
    opening = running_totals_at(look, number, code, span.low - 1).balance_minor
    closing = running_totals_at(look, number, code, span.high).balance_minor
    end_ms = max(from_ms, min(to_ms, look.as_of.time_ms))
    balances = _outside_passes(look, sampled_balances(look, number, code, span))
    changes = [
        low
        for low, balance in zip(
            balances, (opening, *(each.balance_minor for each in balances)), strict=False
        )
        if low.balance_minor != balance
    ]
    steps = _steps(changes, from_ms, end_ms, points)
    return (
        Point(from_ms, opening),
        *(Point(min(low.time_ms, end_ms), low.balance_minor) for low in steps),
        Point(end_ms, closing),
    )


def _outside_passes(look: ReadSnapshot, balances: list[BalancePoint]) -> list[BalancePoint]:
    """Keep only the last balance of each netting pass. The account never had the earlier ones."""
    followed = [
        each.position
        for each, after in pairwise(balances)
        if place_at(each.position).height == place_at(after.position).height
    ]
    if not followed:
        return balances
    payments = look.tables.payments.c
    netted = select(payments.position).where(
        payments.position.in_(followed),
        payments.cause == int(Cause.FUNDED),
        payments.status == int(Status.SETTLED),
    )
    inner = set(look.connection.scalars(netted))
    return [each for each in balances if each.position not in inner]


def _steps(
    changes: Sequence[BalancePoint], from_ms: int, end_ms: int, points: int
) -> Iterator[BalancePoint]:
    """Reduce `changes` to at most `points` values by taking the lowest balance in equal time
    intervals.
    """
    if len(changes) <= points:
        yield from changes
        return
    whole_ms = end_ms - from_ms + 1
    for _, part in groupby(changes, key=lambda low: (low.time_ms - from_ms) * points // whole_ms):
        yield min(part, key=lambda low: low.balance_minor)
