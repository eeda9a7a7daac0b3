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

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.genesis import Genesis, account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import last_position_in
from tallystick.services.books.markers import Markers
from tallystick.services.books.queries import (
    PaymentQuery,
    as_of,
    curve,
    history,
    payment,
    payments,
    period_between,
    positions,
    statement,
    usage,
)
from tallystick.services.books.queries.business_dates import (
    BusinessPeriod,
    assets_with_calendar,
    business_period,
    current_date,
)
from tallystick.services.books.queries.entry_advice import advice_for_entry
from tallystick.services.books.queries.name_lookup import (
    asset_number,
    parties,
    require_readable_account,
)
from tallystick.services.books.queries.rejection_advice import Advice
from tallystick.services.books.queries.running_totals import running_totals_at
from tallystick.services.books.queries.statements import period_curve
from tallystick.services.books.queries.turnover import Turnover, turnover
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.unknown_entries import EntryStatus
from tallystick.services.books.view_models import (
    AsOf,
    Asset,
    KnownPayment,
    Line,
    Page,
    Party,
    Point,
    Position,
    Totals,
    Usage,
)
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.formatting import DAY_MS, Day, active_hours
from tallystick.services.books.web.queue_page import QueueTotal, queue_totals
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.resubmissions import find_resubmission

LINES: Final = 20
CAUSES: Final = 6
LINES_OF_CAUSE: Final = 3
SCANS_MAX: Final = 50
"""How many bounded scans may fill one list. They skip at least 40,000 markers."""

T = TypeVar("T")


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
        held = self.totals.closing_minor
        return held if self.usage is None else min(held, self.usage.headroom_minor)


@dataclass(frozen=True, slots=True)
class RejectionGroup:
    """A group of payments rejected for the same reason. The page shows the advice once per
    group.
    """

    reason: RejectReason | None
    status: EntryStatus
    advice: Advice
    shown: tuple[tuple[Line | KnownPayment, KnownPayment | None], ...]
    """The newest payments in the group, each with its resubmission, if any."""
    more: int
    is_partial: bool
    """True if the search stopped early, so that `more` is a lower bound."""


@dataclass(frozen=True, slots=True)
class Treasury:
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


async def overview(visit: PageRequest) -> web.StreamResponse:
    """Render the treasury page for the bank's root account, or for the first account in the user's
    token.
    """
    viewer = visit.viewer
    if viewer.bank is None:
        if not viewer.accounts:
            return visit.page("nothing.html")
        return await _shown(visit, min(viewer.accounts))
    return await _shown(visit, _own_account(visit.pages.books.genesis, viewer.bank))


def _own_account(genesis: Genesis, bank: int | None) -> bytes:
    """Return the bank's root account, or empty bytes if `bank` is None."""
    return b"" if bank is None else account_id(_chain(genesis), ParticipantId(bank), 0)


@lru_cache(maxsize=2)
def _chain(genesis: Genesis) -> int:
    return chain_of(genesis_hash(genesis))


async def account(visit: PageRequest) -> web.StreamResponse:
    """Render the treasury page for the account in the URL, if the user may see it."""
    return await _shown(visit, parse_account(visit.request.match_info["account"]))


async def _shown(visit: PageRequest, account_: bytes) -> web.StreamResponse:
    day = visit.day
    asset, zone = visit.field("asset").upper(), visit.pages.zone.info
    screen = await visit.ask(treasury, account_, asset, day, zone)
    owns = not visit.viewer.everything
    return visit.page("treasury.html", screen.as_of, screen=screen, day=day, owns=owns)


def treasury(
    latest: ReadSnapshot, viewer: Viewer, account_: bytes, asset: str, day: Day, zone: ZoneInfo
) -> Treasury:
    """Load the treasury page's data for an account and day. `asset` selects the chart; if it is
    empty or unknown, use the asset with the most payments.
    """
    look = as_of(latest, day.to_ms)
    party = _party(look, viewer, account_)
    days = _asset_days(latest, viewer, account_, day, zone)
    charted = _charted(days, asset)
    is_banks_own = account_ == _own_account(look.genesis, party.participant)
    whole = positions(look, viewer, party.participant) if is_banks_own else ()
    listed = {each.asset.code for each in days}
    customers_alone = (
        AssetDay(Totals(each.asset, 0, 0, 0, 0, 0, 0, None), None, None, Turnover())
        for each in whole
        if each.asset.code not in listed and each.balance_minor
    )
    points: tuple[Point, ...] = ()
    chart_day = day
    if charted is not None and charted.business_day is None:
        points = curve(look, viewer, account_, charted.asset.code, day.from_ms, day.to_ms)
    elif charted is not None and charted.business_day is not None:
        business_date, period = charted.business_day
        if period.begin_ms < period.end_ms:
            chart_day = Day(business_date, period.begin_ms, period.end_ms)
            points = period_curve(latest, viewer, account_, charted.asset.code, period)
    recent = PaymentQuery(limit=LINES, markers=Markers.NONE)
    return Treasury(
        as_of=latest.as_of,
        account=party,
        is_banks_own=is_banks_own,
        assets=tuple(sorted((*days, *customers_alone), key=lambda each: each.asset.code)),
        positions={each.asset.code: each for each in whole},
        charted=None if charted is None else charted.asset,
        curve=points,
        hours=active_hours((each.time_ms for each in points[1:-1]), chart_day),
        lines=tuple(_fill_page(partial(history, look, viewer, account_), recent)[0][:LINES]),
        rejected=_rejected(look, viewer, party, day.from_ms - DAY_MS),
        queues=queue_totals(look, viewer, party.participant) if is_banks_own else (),
    )


def _asset_days(
    latest: ReadSnapshot, viewer: Viewer, account_: bytes, day: Day, zone: ZoneInfo
) -> tuple[AssetDay, ...]:
    """Return the account's totals in each asset.

    An asset with a calendar has those of its business date, as on the queue page and in statements.
    That date can end after midnight, so its totals are read from the latest snapshot.
    """
    look = as_of(latest, day.to_ms)
    number = require_readable_account(look, viewer, account_)
    first_height = period_between(look, day.from_ms, day.to_ms).first_height
    day_heights = first_height, max(look.as_of.height, first_height - 1)
    used = {each.asset.code: each for each in usage(look, viewer, account_)}
    dated_assets, days = assets_with_calendar(latest), []
    for day_totals in statement(look, viewer, account_, *day_heights):
        code, totals, heights, business_day = day_totals.asset.code, day_totals, day_heights, None
        if code in dated_assets:
            business_date = day.date if look.is_past else current_date(latest, code, zone)
            period = business_period(latest, code, business_date, zone)
            if period.follows_calendar:
                business_day = BusinessDate(business_date, period)
                heights = period.first_height, period.last_height
                (totals,) = statement(latest, viewer, account_, *heights, code)
        settled = turnover(latest, number, totals, *heights)
        # Omit an asset that the account only received later, or that only its markers name.
        has_funds = totals.closing_minor or settled.reserved_after_minor
        if totals.payments or has_funds or (not look.is_past and _has_spent(look, number, code)):
            lowest_ms = _time_of_lowest(latest, viewer, totals)
            days.append(AssetDay(totals, lowest_ms, used.get(code), settled, business_day))
    return tuple(days)


def _has_spent(look: ReadSnapshot, account: int, code: str) -> bool:
    """Return whether any amount of an asset has ever left the account."""
    end = last_position_in(look.as_of.height)
    return running_totals_at(look, account, asset_number(look, code), end).out_minor > 0


def _party(look: ReadSnapshot, viewer: Viewer, account_: bytes) -> Party:
    """Return the account and its bank. Raise `Refused` if the viewer may not see it."""
    number = require_readable_account(look, viewer, account_)
    return parties(look, [number])[number]


def _charted(days: tuple[AssetDay, ...], asset: str) -> AssetDay | None:
    """Return the asset to chart: the requested one, or else the one with the day's most
    payments.
    """
    named = [each for each in days if each.asset.code == asset]
    busiest = max(days, key=lambda each: each.totals.payments, default=None)
    return named[0] if named else busiest


def _time_of_lowest(look: ReadSnapshot, viewer: Viewer, totals: Totals) -> int | None:
    """Return the time of the day's lowest balance, or None if that was the opening balance."""
    if totals.lowest_at is None:
        return None
    return payment(look, viewer, totals.lowest_at).time_ms


def _rejected(
    look: ReadSnapshot, viewer: Viewer, payer: Party, since_ms: int
) -> tuple[RejectionGroup, ...]:
    """Return the account's rejected and expired payments since `since_ms`, grouped by reason,
    newest first. They include those that the ISO 20022 gateway rejected.
    """
    read_history = partial(history, look, viewer, payer.account)
    results: list[tuple[Sequence[Line | KnownPayment], bool]] = []
    for status in (Status.REJECTED, Status.EXPIRED):
        query = PaymentQuery(status=status, from_ms=since_ms, markers=Markers.NONE)
        lines, has_more = _fill_page(read_history, query)
        results.append((lines, has_more))
    if viewer.staff_bank is not None:
        query = PaymentQuery(
            other=payer.account,
            reason=RejectReason.SAME_ACCOUNT,
            from_ms=since_ms,
            markers=Markers.REJECTIONS,
        )
        self_transfers, has_more = _fill_page(partial(payments, look, viewer), query)
        results.append(([entry for entry in self_transfers if entry.is_marker], has_more))
    failures = [(entry, has_more) for entries, has_more in results for entry in entries]
    failures.sort(key=lambda failure: failure[0].place, reverse=True)
    causes: dict[tuple[RejectReason | str | None, EntryStatus], list[Line | KnownPayment]] = {}
    partial_causes = set()
    for entry, has_more in failures:
        cause = entry.gateway_reason or entry.reason, entry.status
        causes.setdefault(cause, []).append(entry)
        if has_more:
            partial_causes.add(cause)
    return tuple(
        RejectionGroup(
            reason=None if entries[0].is_marker else entries[0].reason,
            status=entries[0].status,
            advice=advice_for_entry(entries[0]),
            shown=tuple(
                (entry, find_resubmission(look, viewer, payer.account, entry))
                for entry in entries[:LINES_OF_CAUSE]
            ),
            more=max(0, len(entries) - LINES_OF_CAUSE),
            is_partial=cause in partial_causes,
        )
        for cause, entries in [*causes.items()][:CAUSES]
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
