"""Account history and statement pages. A statement covers a day, a month or a year."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import date, timedelta
from typing import Final

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.wire.date_periods import days_of
from tallystick.services.books import queries
from tallystick.services.books.api.statement_export import send_statement
from tallystick.services.books.queries.name_lookup import parties, require_readable_account
from tallystick.services.books.queries.statement_periods import (
    StatementPeriod,
    period_lines,
    period_totals,
    period_turnovers,
    statement_period,
)
from tallystick.services.books.queries.turnover import Turnover
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Line, Page, Party, Totals
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.formatting import Zone
from tallystick.services.books.web.list_filters import Filters, parse_list_filters
from tallystick.services.books.web.request_context import PageRequest

ROWS: Final = 100


@dataclass(frozen=True, slots=True)
class Statement:
    """Data for the statement page: the totals per asset and one page of entries."""

    holder: Party
    blocks: StatementPeriod
    totals: tuple[Totals, ...]
    page: Page[Line]
    turnovers: Mapping[str, Turnover]
    """Turnover by asset code."""

    @property
    def has_holds(self) -> bool:
        """Whether funds were reserved for held payments, or returned from them, during the period.
        The statement's list of settled payments does not show those movements.
        """
        pairs = ((each, self.turnovers[each.asset.code]) for each in self.totals)
        return any(
            (totals.in_minor, totals.out_minor) != (settled.received_minor, settled.paid_minor)
            for totals, settled in pairs
        )

    @property
    def is_over(self) -> bool:
        """Whether the period has ended, so that no new block can fall within it."""
        return self.blocks.has_ended

    @property
    def has_netted(self) -> bool:
        """Whether several of the listed payments settled from queues in one block."""
        heights = [each.place.height for each in self.page.lines if each.cause == Cause.FUNDED]
        return len(set(heights)) < len(heights)


async def history(visit: PageRequest) -> web.StreamResponse:
    """Render an account's history with the requested filters, newest first."""
    account = parse_account(visit.request.match_info["account"])
    genesis = visit.pages.books.genesis
    assets = await visit.ask(queries.asset_codes)
    filters = parse_list_filters(visit.request.query, genesis, visit.pages.zone, assets)
    page = await visit.ask(queries.history, account, filters.wanted)
    path = f"/accounts/{account.hex()}"
    return visit.page(
        "history.html",
        page.as_of,
        page=page,
        filters=filters,
        account=account,
        path=path,
        genesis=genesis,
    )


async def statement_file(visit: PageRequest) -> web.StreamResponse:
    """Send the full statement as a download, using the same export as the API."""
    return await send_statement(visit.request, visit.viewer, for_people=True)


async def statement(visit: PageRequest) -> web.StreamResponse:
    """Render the statement for a day, month or year, in ledger order. Defaults to yesterday."""
    account = parse_account(visit.request.match_info["account"])
    zone = visit.pages.zone
    today = zone.day_of(visit.now_ms).date
    text = visit.field("period") or (today - timedelta(days=1)).isoformat()
    assets = await visit.ask(queries.asset_codes)
    filters = parse_list_filters(visit.request.query, visit.pages.books.genesis, zone, assets)
    found = await visit.ask(statement_of, account, text, zone, filters)
    begin, end = days_of(text)
    return visit.page(
        "statement.html",
        found.page.as_of,
        statement=found,
        account=account,
        path=f"/accounts/{account.hex()}",
        text=text,
        begin=begin,
        end=end - timedelta(days=1),
        earlier=adjacent_period(text, -1),
        later=adjacent_period(text, 1) if end <= today or found.is_over else None,
        months=(f"{today:%Y-%m}", f"{today.replace(day=1) - timedelta(days=1):%Y-%m}"),
        today=today,
        filters=filters,
    )


def statement_of(
    look: ReadSnapshot, viewer: Viewer, account: bytes, text: str, zone: Zone, filters: Filters
) -> Statement:
    """Load the statement for a period such as `2026-12-22`, `2026-12` or `2026`."""
    blocks = statement_period(look, account, text, zone.info)
    wanted = replace(filters.wanted, from_ms=None, to_ms=None, status=Status.SETTLED, limit=ROWS)
    totals = period_totals(look, viewer, account, blocks)
    number = require_readable_account(look, viewer, account)
    holder = parties(look, [number])[number]
    turnovers = period_turnovers(look, account, blocks, totals)
    page = period_lines(look, viewer, account, blocks, wanted)
    return Statement(holder, blocks, totals, page, turnovers)


def adjacent_period(text: str, way: int) -> str:
    """Return the day, month or year before or after the given one.

    `way` is -1 for the previous period and 1 for the next.
    """
    begin, end = days_of(text)
    near = end if way > 0 else begin - timedelta(days=1)
    return _format_period(near, len(text))


def _format_period(day: date, length: int) -> str:
    """Format a date as a year (`2026`), a month (`2026-12`) or a day (`2026-12-22`).

    `length` is the number of characters in the result.
    """
    return day.isoformat()[:length]
