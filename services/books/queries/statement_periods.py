"""The period of a statement: business dates for each asset that has a calendar, and calendar days
for the account's other assets.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.network.wire.date_periods import days_of
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries.account_history import history
from tallystick.services.books.queries.business_dates import (
    BusinessPeriod,
    assets_with_calendar,
    business_period,
)
from tallystick.services.books.queries.filters import PaymentQuery
from tallystick.services.books.queries.index_ranges import assets_held
from tallystick.services.books.queries.name_lookup import account_number, assets
from tallystick.services.books.queries.periods import period_of
from tallystick.services.books.queries.statements import statement
from tallystick.services.books.queries.turnover import Turnover, turnover
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Line, Page, Totals
from tallystick.services.books.visibility import Viewer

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

    def heights_of(self, asset: str) -> tuple[int, int]:
        """Return the first and last height of one asset's part of the statement.

        Rejected payments in unknown assets follow the first asset, so that each is listed once.
        """
        own = self.by_asset.get(asset) or next(iter(self.by_asset.values()), self)
        return own.first_height, own.last_height

    def includes(self, line: Line) -> bool:
        """Return whether an entry belongs in the statement."""
        first, last = self.heights_of(line.asset.code)
        return first <= line.place.height <= last


def statement_period(
    look: ReadSnapshot, account: bytes, text: str, zone: ZoneInfo, asset: str | None = None
) -> StatementPeriod:
    """Return the blocks of a year, month or day for one asset, or for all of the account's assets.

    The caller checks that the viewer may read the account.
    """
    begin, end = days_of(text)
    by_asset = {}
    if dated := assets_with_calendar(look):
        held = assets(look, assets_held(look, account_number(look, account))).values()
        codes = [each.code for each in held] if asset is None else [asset]
        if not dated.isdisjoint(codes):
            by_asset = {code: business_period(look, code, begin, zone, end) for code in codes}
    periods = by_asset.values()
    if not any(each.follows_calendar for each in periods):
        days = period_of(look, text, zone)
        has_ended = days.end_ms <= look.as_of.time_ms
        return StatementPeriod(days.first_height, days.last_height, has_ended)
    return StatementPeriod(
        min(each.first_height for each in periods),
        max(each.last_height for each in periods),
        all(each.has_ended for each in periods),
        by_asset,
    )


def period_totals(
    look: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    period: StatementPeriod,
    asset: str | None = None,
) -> tuple[Totals, ...]:
    """Return the account's totals over each asset's own period, sorted by asset code."""
    if not period.by_asset:
        return statement(look, viewer, account, period.first_height, period.last_height, asset)
    return tuple(
        totals
        for code in sorted(period.by_asset)
        for totals in statement(look, viewer, account, *period.heights_of(code), code)
    )


def period_turnovers(
    snapshot: ReadSnapshot, account: bytes, period: StatementPeriod, totals: Iterable[Totals]
) -> dict[str, Turnover]:
    """Return the payments that settled in each asset's own period, by asset code."""
    number = account_number(snapshot, account)
    return {
        row.asset.code: turnover(snapshot, number, row, *period.heights_of(row.asset.code))
        for row in totals
    }


def period_lines(
    look: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    period: StatementPeriod,
    wanted: PaymentQuery,
) -> Page[Line]:
    """Return the next entries of a statement, oldest first. The page can exceed `wanted.limit`."""
    start = Place(period.first_height, -1)
    following: PaymentQuery | None = replace(
        wanted,
        after=start if wanted.after is None else max(start, wanted.after),
        before=Place(period.last_height + 1, 0),
        newest_first=False,
    )
    lines: list[Line] = []
    for _ in range(PAGES_MAX if period.by_asset else 1):
        if following is None or len(lines) >= wanted.limit:
            break
        page = history(look, viewer, account, following)
        lines += filter(period.includes, page.lines)
        following = following.next(page)
    return Page(tuple(lines), look.as_of, None if following is None else following.after)
