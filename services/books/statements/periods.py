"""The period of a statement: business dates for each asset that has a calendar, and calendar days
for the account's other assets.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.network.wire.date_periods import parse_period
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.account_history import history
from tallystick.services.database.queries.business_dates import (
    BusinessPeriod,
    find_assets_with_calendar,
    get_business_period,
)
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.gaps import require_complete_entries
from tallystick.services.database.queries.index_ranges import list_assets_with_entries
from tallystick.services.database.queries.name_lookup import (
    assets_by_number,
    lookup_account_number,
    require_readable_account,
)
from tallystick.services.database.queries.periods import parse_named_period
from tallystick.services.database.queries.statements import (
    Turnover,
    compute_turnover,
    fetch_statement_totals,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Line, Page, Totals
from tallystick.services.database.visibility import Viewer

PAGES_MAX: Final = 20
"""How many pages of history are read to fill one page of a statement."""


@dataclass(frozen=True, slots=True)
class StatementPeriod:
    """The blocks that a statement covers. The heights span the periods of all its assets."""

    first_height: int
    last_height: int
    has_ended: bool = True
    by_asset: Mapping[str, BusinessPeriod] = field(default_factory=dict)
    """The period of each asset, by code. Empty if none of them follows a calendar."""

    def asset_heights(self, asset: str) -> tuple[int, int]:
        """Return the first and last height of one asset's part of the statement.

        Rejected payments in unknown assets follow the first asset, so that each is listed once.
        """
        period = self.by_asset.get(asset) or next(iter(self.by_asset.values()), self)
        return period.first_height, period.last_height

    def includes(self, line: Line) -> bool:
        """Return whether an entry belongs in the statement."""
        first, last = self.asset_heights(line.asset.code)
        return first <= line.place.height <= last


def resolve_statement_period(
    snapshot: ReadSnapshot, account: bytes, text: str, zone: ZoneInfo, asset: str | None = None
) -> StatementPeriod:
    """Return the blocks of a year, month or day for one asset, or for all of the account's assets.

    The caller checks that the viewer may read the account.
    """
    begin, end = parse_period(text)
    periods_by_asset = {}
    if calendar_assets := find_assets_with_calendar(snapshot):
        account_number = lookup_account_number(snapshot, account)
        asset_ids = list_assets_with_entries(snapshot, account_number)
        held_assets = assets_by_number(snapshot, asset_ids).values()
        codes = [held_asset.code for held_asset in held_assets] if asset is None else [asset]
        if not calendar_assets.isdisjoint(codes):
            periods_by_asset = {
                code: get_business_period(snapshot, code, begin, zone, end) for code in codes
            }
    periods = periods_by_asset.values()
    if not any(period.follows_calendar for period in periods):
        calendar_period = parse_named_period(snapshot, text, zone)
        has_ended = calendar_period.end_ms <= snapshot.as_of.time_ms
        return StatementPeriod(calendar_period.first_height, calendar_period.last_height, has_ended)
    return StatementPeriod(
        min(period.first_height for period in periods),
        max(period.last_height for period in periods),
        all(period.has_ended for period in periods),
        periods_by_asset,
    )


def fetch_period_totals(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    period: StatementPeriod,
    asset: str | None = None,
) -> tuple[Totals, ...]:
    """Return the account's totals over each asset's own period, sorted by asset code.

    Raises `Refused(NOT_READY)` if the period overlaps a gap.
    """
    require_readable_account(snapshot, viewer, account)
    require_complete_entries(snapshot, account, period.first_height, period.last_height)
    if not period.by_asset:
        return fetch_statement_totals(
            snapshot, viewer, account, period.first_height, period.last_height, asset
        )
    return tuple(
        totals
        for code in sorted(period.by_asset)
        for totals in fetch_statement_totals(
            snapshot, viewer, account, *period.asset_heights(code), code
        )
    )


def fetch_period_turnovers(
    snapshot: ReadSnapshot, account: bytes, period: StatementPeriod, totals: Iterable[Totals]
) -> dict[str, Turnover]:
    """Return the payments that settled in each asset's own period, by asset code."""
    number = lookup_account_number(snapshot, account)
    return {
        row.asset.code: compute_turnover(
            snapshot, number, row, *period.asset_heights(row.asset.code)
        )
        for row in totals
    }


def fetch_period_lines(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    period: StatementPeriod,
    query: PaymentQuery,
) -> Page[Line]:
    """Return the next entries of a statement, oldest first. The page can exceed `query.limit`."""
    start = LedgerPosition(period.first_height, -1)
    next_query: PaymentQuery | None = replace(
        query,
        after=start if query.after is None else max(start, query.after),
        before=LedgerPosition(period.last_height + 1, 0),
        newest_first=False,
    )
    lines: list[Line] = []
    # Per-asset periods filter out some lines, so filling a page can take several queries.
    max_pages = PAGES_MAX if period.by_asset else 1
    for _ in range(max_pages):
        if next_query is None or len(lines) >= query.limit:
            break
        page = history(snapshot, viewer, account, next_query)
        lines += filter(period.includes, page.lines)
        next_query = next_query.next(page)
    next_cursor = None if next_query is None else next_query.after
    return Page(tuple(lines), snapshot.as_of, next_cursor)
