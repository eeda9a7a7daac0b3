"""Treasury page: an account's available funds, recent activity and rejected payments.

It is the home page for a bank's root account, and also the overview of any other account.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import date
from functools import lru_cache, partial
from typing import Final, NamedTuple, TypeVar
from zoneinfo import ZoneInfo

from aiohttp import web

from tallystick.common.time_units import DAY_MS
from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.genesis import Genesis, account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.database.cursor import last_block_position
from tallystick.services.books.database.markers import MarkerFilter
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.unknown_entries import EntryStatus
from tallystick.services.books.database.view_models import (
    AsOf,
    Asset,
    IndexedPayment,
    Line,
    Page,
    Party,
    Point,
    Position,
    Totals,
    Usage,
)
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.history.resubmissions import find_resubmission
from tallystick.services.books.queries import (
    PaymentQuery,
    fetch_balance_curve,
    fetch_statement_totals,
    get_limit_usage,
    get_payment,
    history,
    list_bank_positions,
    list_payments,
    resolve_period,
    snapshot_as_of,
)
from tallystick.services.books.queries.bank_history import BankState, load_bank_history
from tallystick.services.books.queries.business_dates import (
    BusinessPeriod,
    find_assets_with_calendar,
    get_business_period,
    get_current_business_date,
)
from tallystick.services.books.queries.entry_advice import advice_for_entry
from tallystick.services.books.queries.name_lookup import (
    lookup_asset_number,
    parties_by_number,
    require_readable_account,
)
from tallystick.services.books.queries.rejection_advice import Advice
from tallystick.services.books.queries.running_totals import fetch_running_totals
from tallystick.services.books.queries.statements import (
    build_empty_totals,
    fetch_period_balance_curve,
)
from tallystick.services.books.queries.turnover import Turnover, compute_turnover
from tallystick.services.books.treasury.queues.pages import QueueTotal, load_queue_totals
from tallystick.services.books.web.formatting import Day, active_hours
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest

RECENT_LINES_MAX: Final = 20
REJECTION_GROUPS_MAX: Final = 6
LINES_PER_GROUP_MAX: Final = 3
SCANS_MAX: Final = 50
"""How many bounded scans may fill one list. They skip at least 40,000 markers."""

T = TypeVar("T")

PAGES: Final = PageTable()


class BusinessDate(NamedTuple):
    """A business date of an asset, and its blocks."""

    date: date
    period: BusinessPeriod


@dataclass(frozen=True, slots=True)
class AssetDay:
    """An account's totals and limit usage in one asset for one day."""

    totals: Totals
    lowest_ms: int | None
    usage: Usage | None
    turnover: Turnover
    business_day: BusinessDate | None = None
    """What the figures cover if the asset has a calendar. Otherwise they cover the calendar day."""

    @property
    def asset(self) -> Asset:
        return self.totals.asset

    @property
    def payable_minor(self) -> int:
        """The largest payment that would settle now: the lesser of the balance and the remaining
        limit.
        """
        balance_minor = self.totals.closing_minor
        return (
            balance_minor if self.usage is None else min(balance_minor, self.usage.headroom_minor)
        )


@dataclass(frozen=True, slots=True)
class RejectionGroup:
    """A group of payments rejected for the same reason. The page shows the advice once per
    group.
    """

    reason: RejectReason | None
    status: EntryStatus
    advice: Advice
    shown: tuple[tuple[Line | IndexedPayment, IndexedPayment | None], ...]
    """The newest payments in the group, each with its resubmission, if any."""
    more: int
    is_partial: bool
    """True if the search stopped early, so that `more` is a lower bound."""


@dataclass(frozen=True, slots=True)
class TreasuryPageData:
    """Data for the treasury page, read from one database snapshot."""

    as_of: AsOf
    account: Party
    is_banks_own: bool
    assets: tuple[AssetDay, ...]
    positions: Mapping[str, Position]
    """The bank's total balance by asset; empty for a customer account."""
    charted: Asset | None
    curve: tuple[Point, ...]
    hours: tuple[int, int]
    """Time range of the chart: the hours with activity."""
    lines: tuple[Line, ...]
    rejected: tuple[RejectionGroup, ...]
    queues: tuple[QueueTotal, ...] = ()
    """The bank's current queues; empty for a customer account."""
    bank: BankState | None = None
    """The current state of the account's bank."""


async def show_treasury_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the treasury page for the bank's root account, or for the first account in the user's
    token.
    """
    viewer = page_request.viewer
    if viewer.bank is None:
        if not viewer.accounts:
            return page_request.render_page("nothing.html")
        return await _render_treasury_page(page_request, min(viewer.accounts))
    return await _render_treasury_page(
        page_request, _bank_root_account(page_request.pages.books.genesis, viewer.bank)
    )


def _bank_root_account(genesis: Genesis, bank: int | None) -> bytes:
    """Return the bank's root account, or empty bytes if `bank` is None."""
    return b"" if bank is None else account_id(_chain_id(genesis), ParticipantId(bank), 0)


@lru_cache(maxsize=2)
def _chain_id(genesis: Genesis) -> int:
    return chain_of(genesis_hash(genesis))


@PAGES.add("GET /accounts/{account}")
async def show_account_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the treasury page for the account in the URL, if the user may see it."""
    return await _render_treasury_page(
        page_request, parse_account(page_request.request.match_info["account"])
    )


async def _render_treasury_page(
    page_request: PageRequest, account_bytes: bytes
) -> web.StreamResponse:
    day = page_request.day
    asset = page_request.query_parameter("asset").upper()
    zone = page_request.pages.zone.info
    data = await page_request.run_query(load_treasury_data, account_bytes, asset, day, zone)
    is_owner = not page_request.viewer.everything
    return page_request.render_page(
        "treasury.html", data.as_of, screen=data, day=day, owns=is_owner
    )


def load_treasury_data(
    latest_snapshot: ReadSnapshot,
    viewer: Viewer,
    account_bytes: bytes,
    asset: str,
    day: Day,
    zone: ZoneInfo,
) -> TreasuryPageData:
    """Load the treasury page's data for an account and day. `asset` selects the chart; if it is
    empty or unknown, use the asset with the most payments.
    """
    snapshot = snapshot_as_of(latest_snapshot, day.to_ms)
    party = _load_party(snapshot, viewer, account_bytes)
    asset_days = _load_daily_asset_totals(latest_snapshot, viewer, account_bytes, day, zone)
    charted_asset = _choose_charted_asset(asset_days, asset)
    is_root_account = account_bytes == _bank_root_account(snapshot.genesis, party.participant)
    bank_positions = (
        list_bank_positions(snapshot, viewer, party.participant) if is_root_account else ()
    )
    listed_codes = {asset_day.asset.code for asset_day in asset_days}
    customer_only_days = (
        AssetDay(
            build_empty_totals(position.asset), lowest_ms=None, usage=None, turnover=Turnover()
        )
        for position in bank_positions
        if position.asset.code not in listed_codes and position.balance_minor
    )
    points: tuple[Point, ...] = ()
    chart_day = day
    if charted_asset is not None and charted_asset.business_day is None:
        points = fetch_balance_curve(
            snapshot, viewer, account_bytes, charted_asset.asset.code, day.from_ms, day.to_ms
        )
    elif charted_asset is not None and charted_asset.business_day is not None:
        business_date, period = charted_asset.business_day
        if period.begin_ms < period.end_ms:
            chart_day = Day(business_date, period.begin_ms, period.end_ms)
            points = fetch_period_balance_curve(
                latest_snapshot, viewer, account_bytes, charted_asset.asset.code, period
            )
    banks = load_bank_history(latest_snapshot).banks
    recent_query = PaymentQuery(limit=RECENT_LINES_MAX, markers=MarkerFilter.NONE)
    all_days = sorted(
        (*asset_days, *customer_only_days), key=lambda asset_day: asset_day.asset.code
    )
    recent_lines, _ = _fill_page(partial(history, snapshot, viewer, account_bytes), recent_query)
    return TreasuryPageData(
        as_of=latest_snapshot.as_of,
        account=party,
        is_banks_own=is_root_account,
        assets=tuple(all_days),
        positions={position.asset.code: position for position in bank_positions},
        charted=None if charted_asset is None else charted_asset.asset,
        curve=points,
        hours=active_hours((point.time_ms for point in points[1:-1]), chart_day),
        lines=tuple(recent_lines[:RECENT_LINES_MAX]),
        rejected=_load_rejection_groups(snapshot, viewer, party, day.from_ms - DAY_MS),
        queues=load_queue_totals(snapshot, viewer, party.participant) if is_root_account else (),
        bank=None if party.participant is None else banks.get(party.participant),
    )


def _load_daily_asset_totals(
    latest_snapshot: ReadSnapshot, viewer: Viewer, account_bytes: bytes, day: Day, zone: ZoneInfo
) -> tuple[AssetDay, ...]:
    """Return the account's totals in each asset.

    An asset with a calendar has those of its business date, as on the queue page and in statements.
    That date can end after midnight, so its totals are read from the latest snapshot.
    """
    snapshot = snapshot_as_of(latest_snapshot, day.to_ms)
    account_number = require_readable_account(snapshot, viewer, account_bytes)
    first_height = resolve_period(snapshot, day.from_ms, day.to_ms).first_height
    day_heights = first_height, max(snapshot.as_of.height, first_height - 1)
    usage_by_asset = {
        asset_usage.asset.code: asset_usage
        for asset_usage in get_limit_usage(snapshot, viewer, account_bytes)
    }
    calendar_assets = find_assets_with_calendar(latest_snapshot)
    asset_days = []
    for day_totals in fetch_statement_totals(snapshot, viewer, account_bytes, *day_heights):
        code = day_totals.asset.code
        totals = day_totals
        heights = day_heights
        business_day = None
        if code in calendar_assets:
            business_date = (
                day.date
                if snapshot.is_past
                else get_current_business_date(latest_snapshot, code, zone)
            )
            period = get_business_period(latest_snapshot, code, business_date, zone)
            if period.follows_calendar:
                business_day = BusinessDate(business_date, period)
                heights = period.first_height, period.last_height
                (totals,) = fetch_statement_totals(
                    latest_snapshot, viewer, account_bytes, *heights, code
                )
        day_turnover = compute_turnover(latest_snapshot, account_number, totals, *heights)
        # Omit an asset that the account only received later, or that only its markers name.
        has_funds = totals.closing_minor or day_turnover.reserved_after_minor
        if (
            totals.payments
            or has_funds
            or (not snapshot.is_past and _has_ever_sent_funds(snapshot, account_number, code))
        ):
            lowest_ms = _lowest_balance_time_ms(latest_snapshot, viewer, totals)
            asset_days.append(
                AssetDay(totals, lowest_ms, usage_by_asset.get(code), day_turnover, business_day)
            )
    return tuple(asset_days)


def _has_ever_sent_funds(snapshot: ReadSnapshot, account: int, code: str) -> bool:
    """Return whether any amount of an asset has ever left the account."""
    end = last_block_position(snapshot.as_of.height)
    return (
        fetch_running_totals(snapshot, account, lookup_asset_number(snapshot, code), end).out_minor
        > 0
    )


def _load_party(snapshot: ReadSnapshot, viewer: Viewer, account_bytes: bytes) -> Party:
    """Return the account and its bank. Raise `Refused` if the viewer may not see it."""
    number = require_readable_account(snapshot, viewer, account_bytes)
    return parties_by_number(snapshot, [number])[number]


def _choose_charted_asset(days: tuple[AssetDay, ...], asset: str) -> AssetDay | None:
    """Return the asset to chart: the requested one, or else the one with the day's most
    payments.
    """
    requested = [asset_day for asset_day in days if asset_day.asset.code == asset]
    busiest = max(days, key=lambda asset_day: asset_day.totals.payments, default=None)
    return requested[0] if requested else busiest


def _lowest_balance_time_ms(snapshot: ReadSnapshot, viewer: Viewer, totals: Totals) -> int | None:
    """Return the time of the day's lowest balance, or None if that was the opening balance."""
    if totals.lowest_at is None:
        return None
    return get_payment(snapshot, viewer, totals.lowest_at).time_ms


def _load_rejection_groups(
    snapshot: ReadSnapshot, viewer: Viewer, payer: Party, since_ms: int
) -> tuple[RejectionGroup, ...]:
    """Return the account's rejected and expired payments since `since_ms`, grouped by reason,
    newest first. They include those that the ISO 20022 gateway rejected.
    """
    read_history = partial(history, snapshot, viewer, payer.account)
    pages: list[tuple[Sequence[Line | IndexedPayment], bool]] = []
    for status in (Status.REJECTED, Status.EXPIRED):
        query = PaymentQuery(status=status, from_ms=since_ms, markers=MarkerFilter.NONE)
        lines, has_more = _fill_page(read_history, query)
        pages.append((lines, has_more))
    if viewer.staff_bank is not None:
        query = PaymentQuery(
            other=payer.account,
            reason=RejectReason.SAME_ACCOUNT,
            from_ms=since_ms,
            markers=MarkerFilter.REJECTIONS,
        )
        self_transfers, has_more = _fill_page(partial(list_payments, snapshot, viewer), query)
        pages.append(([entry for entry in self_transfers if entry.is_marker], has_more))
    failures = [(entry, has_more) for entries, has_more in pages for entry in entries]
    failures.sort(key=lambda failure: failure[0].place, reverse=True)
    entries_by_cause: dict[
        tuple[RejectReason | str | None, EntryStatus], list[Line | IndexedPayment]
    ] = {}
    partial_causes = set()
    for entry, has_more in failures:
        decline_reason = entry.decline and str(entry.decline)
        reason = entry.gateway_reason or decline_reason or entry.reason
        cause = (reason, entry.status)
        entries_by_cause.setdefault(cause, []).append(entry)
        if has_more:
            partial_causes.add(cause)
    return tuple(
        RejectionGroup(
            reason=None if entries[0].is_marker else entries[0].reason,
            status=entries[0].status,
            advice=advice_for_entry(entries[0]),
            shown=tuple(
                (entry, find_resubmission(snapshot, viewer, payer.account, entry))
                for entry in entries[:LINES_PER_GROUP_MAX]
            ),
            more=max(0, len(entries) - LINES_PER_GROUP_MAX),
            is_partial=cause in partial_causes,
        )
        for cause, entries in list(entries_by_cause.items())[:REJECTION_GROUPS_MAX]
    )


def _fill_page(
    read_page: Callable[[PaymentQuery], Page[T]], query: PaymentQuery
) -> tuple[list[T], bool]:
    """Return a page of results and whether there may be more. Continue a scan that stopped at its
    limit, so that a long run of markers does not hide what came before it.
    """
    entries: list[T] = []
    for _ in range(SCANS_MAX):
        page = read_page(query)
        entries += page.lines
        next_query = query.next(page)
        if next_query is None or len(entries) >= query.limit:
            break
        query = next_query
    return entries, next_query is not None
