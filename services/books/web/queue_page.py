"""Queue and liquidity page: a bank's queue in one asset, its position, the day's liquidity curve,
the funds that would release the queue, and the phase of the business day.
"""

from collections import Counter
from dataclasses import dataclass
from datetime import date
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from aiohttp import web

from tallystick.network.proofs.business_calendar import Phase
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.queues import BusinessDay, date_of
from tallystick.services.books.api.query_parameters import number_from
from tallystick.services.books.queries import asset_codes, positions
from tallystick.services.books.queries.business_dates import assets_with_calendar, calendar_of
from tallystick.services.books.queries.liquidity import BankLiquidity, bank_liquidity
from tallystick.services.books.queries.queues import (
    QueuedPayment,
    known_asset,
    queue_of,
    queue_rows,
    queued_assets,
    readable_bank,
    with_queue_messages,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import AsOf, Asset
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.control_signing import can_sign
from tallystick.services.books.web.formatting import HOUR_MS
from tallystick.services.books.web.request_context import PageRequest

ROWS: Final = 100
"""The number of queued payments on one page."""


class DayStatus(NamedTuple):
    """The business day of an asset that is open or opens next."""

    phase: Phase
    day: BusinessDay
    date: date
    is_last: bool
    """Whether the calendar runs out with this day."""


class QueueTotal(NamedTuple):
    """The size of a bank's queue in one asset."""

    asset: Asset
    payments: int
    amount_minor: int


@dataclass(frozen=True, slots=True)
class QueueScreen:
    """Data for the queue page, read from one database snapshot."""

    as_of: AsOf
    codes: tuple[str, ...]
    queued_codes: list[str]
    liquidity: BankLiquidity
    payments: tuple[QueuedPayment, ...]
    status: DayStatus | None


async def overview(visit: PageRequest) -> web.StreamResponse:
    """Render the queue page for the user's bank, or for the bank that a supervisor names."""
    bank = number_from(visit.field("bank"), "bank") if visit.field("bank") else None
    asset, zone = visit.field("asset").upper(), visit.pages.zone.info
    screen = await visit.ask(_screen, bank, asset, zone)
    last_page = max(0, len(screen.payments) - 1) // ROWS + 1
    page = min(max(1, number_from(visit.field("page") or "1", "page")), last_page)
    shown = screen.payments[(page - 1) * ROWS : page * ROWS]
    return visit.page(
        "queue.html",
        screen.as_of,
        screen=screen,
        payments=await visit.ask(with_queue_messages, shown),
        page=page,
        last_page=last_page,
        bank_field={"bank": screen.liquidity.bank} if visit.viewer.everything else {},
        manages=can_sign(visit),
        hours=_hours(screen),
    )


def day_status(look: ReadSnapshot, asset: str) -> DayStatus | None:
    """Return an asset's business day, or None if it settles around the clock."""
    calendar, time_ms = calendar_of(look, asset), look.as_of.time_ms
    day = calendar.day_at(time_ms)
    if day is None:
        return None
    return DayStatus(calendar.phase_at(time_ms), day, date_of(day.date), day == calendar.days[-1])


def queue_totals(look: ReadSnapshot, viewer: Viewer, bank: int | None) -> tuple[QueueTotal, ...]:
    """Return the size of each of a bank's current queues, or nothing if they are not visible."""
    if look.is_past or bank is None or not (viewer.everything or viewer.bank == bank):
        return ()
    queues = {code: queue_rows(look, code, bank) for code in queued_assets(look, bank)}
    return tuple(
        QueueTotal(known_asset(look, code), len(rows), sum(row.amount_minor for row in rows))
        for code, rows in queues.items()
    )


def _screen(
    look: ReadSnapshot, viewer: Viewer, bank: int | None, asset: str, zone: ZoneInfo
) -> QueueScreen:
    if bank is None and viewer.everything:
        bank = look.genesis.participants[0].id
    bank = readable_bank(look, viewer, bank)
    codes, queued = asset_codes(look), queued_assets(look, bank)
    if not codes:
        raise Refused(RejectReason.NOT_FOUND, "This network has no assets yet.")
    if not asset:
        held = Counter(
            {each.asset.code: each.balance_minor for each in positions(look, viewer, bank)}
        )
        dated = assets_with_calendar(look)
        asset = max(codes, key=lambda code: (code in queued, code in dated, held[code]))
    liquidity = bank_liquidity(look, viewer, asset, zone, bank)
    payments = queue_of(look, viewer, asset, bank)
    return QueueScreen(look.as_of, codes, queued, liquidity, payments, day_status(look, asset))


def _hours(screen: QueueScreen) -> tuple[int, int]:
    """Return the charts' time range: the business hours once open, or else the date so far."""
    first_ms, last_ms = screen.liquidity.period.begin_ms, screen.as_of.time_ms
    if screen.status is not None and screen.status.phase is not Phase.CLOSED:
        first_ms, last_ms = screen.status.day.open_ms, screen.status.day.close_ms - 1
    return first_ms // HOUR_MS * HOUR_MS, (last_ms // HOUR_MS + 1) * HOUR_MS
