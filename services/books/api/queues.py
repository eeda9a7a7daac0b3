"""Routes and handlers for queues, liquidity, gridlock and business calendars."""

from collections.abc import Mapping
from datetime import date
from typing import Any, Final

from aiohttp import web
from msgspec.structs import asdict

from tallystick.network.wire.date_periods import days_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.queues import date_of
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import Handler
from tallystick.server.http.route import Route
from tallystick.services.books.api import queue_schemas
from tallystick.services.books.api.dependencies import BOOKS, ask, viewer_in
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, number_from, query_of
from tallystick.services.books.api.serializers import party_document
from tallystick.services.books.queries import liquidity, queues
from tallystick.services.books.queries.business_dates import (
    business_days,
    calendar_of,
    current_date,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import AsOf

_BANKS: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_ASSET: Final = ("asset", "An asset code, such as USD. Required.")
_BANK: Final = ("bank", "The bank's number. Required for a supervisor.")
_FRESH: Final = (MIN_HEIGHT, "Respond with 503 unless this block has been indexed.")
_REFUSALS: Final = (RejectReason.BAD_REQUEST, RejectReason.BAD_FIELD, RejectReason.NOT_READY)

QUEUE_ROUTES: Final = (
    Route(
        "queue",
        "GET",
        "/v1/queue",
        _BANKS,
        "List a bank's queued payments in one asset, front first.",
        queue_schemas.PaymentQueue,
        query=(_ASSET, _BANK, _FRESH),
        refusals=_REFUSALS,
    ),
    Route(
        "liquidity",
        "GET",
        "/v1/liquidity",
        _BANKS,
        "Get a bank's position, its liquidity curve and the funds that would release its queue.",
        queue_schemas.Liquidity,
        query=(_ASSET, _BANK, ("date", "A business date. Default: the current one."), _FRESH),
        refusals=_REFUSALS,
    ),
    Route(
        "gridlock",
        "GET",
        "/v1/gridlock",
        frozenset({Scope.READ_ALL}),
        "List the queued value that netting cannot settle, and each bank's shortfall.",
        queue_schemas.Gridlocks,
        query=(_FRESH,),
        refusals=_REFUSALS,
    ),
    Route(
        "calendar",
        "GET",
        "/v1/calendar",
        _BANKS | {Scope.READ_ACCOUNTS},
        "Get an asset's business date and phase, and its past or planned business days.",
        queue_schemas.BusinessCalendar,
        query=(
            _ASSET,
            ("period", "A year, month or day. Default: the current and all planned days."),
            _FRESH,
        ),
        refusals=_REFUSALS,
    ),
)

_Answer = tuple[dict[str, Any], AsOf]


async def queue(request: web.Request) -> web.Response:
    """Return a bank's whole queue, which the ledger limits to 1,000 payments."""
    query, viewer = query_of(request, frozenset({"asset", "bank", MIN_HEIGHT})), viewer_in(request)

    def read(look: ReadSnapshot) -> _Answer:
        found = queues.queue_of(look, viewer, _asset(query), _bank(query))
        asset = queues.known_asset(look, _asset(query))
        payments = list(map(_payment_document, found))
        return {"asset": asset.code, "exponent": asset.exponent, "payments": payments}, look.as_of

    return etag_response(request, *await ask(request, read))


async def bank_liquidity(request: web.Request) -> web.Response:
    """Return the positions of a bank's settlement accounts on a business date."""
    query = query_of(request, frozenset({"asset", "bank", "date", MIN_HEIGHT}))
    viewer, zone = viewer_in(request), request.app[BOOKS].zone

    def read(look: ReadSnapshot) -> _Answer:
        day = _date(query["date"]) if "date" in query else None
        found = liquidity.bank_liquidity(look, viewer, _asset(query), zone, _bank(query), day)
        return {
            "asset": found.asset.code,
            "exponent": found.asset.exponent,
            "date": found.date.isoformat(),
            "first_height": found.period.first_height,
            "last_height": found.period.last_height,
            "has_ended": found.period.has_ended,
            "accounts": list(map(_account_document, found.accounts)),
        }, look.as_of

    return etag_response(request, *await ask(request, read))


async def gridlock(request: web.Request) -> web.Response:
    """Return the gridlock of each asset."""
    query_of(request, frozenset({MIN_HEIGHT}))
    viewer = viewer_in(request)

    def read(look: ReadSnapshot) -> _Answer:
        found = liquidity.gridlocks(look, viewer)
        return {"assets": list(map(_gridlock_document, found))}, look.as_of

    return etag_response(request, *await ask(request, read))


async def calendar(request: web.Request) -> web.Response:
    """Return an asset's business date, phase and business days."""
    query = query_of(request, frozenset({"asset", "period", MIN_HEIGHT}))
    zone = request.app[BOOKS].zone

    def read(look: ReadSnapshot) -> _Answer:
        code = queues.known_asset(look, _asset(query)).code
        record, today = calendar_of(look, code), current_date(look, code, zone)
        span = days_of(query["period"]) if "period" in query else (today, date.max)
        return {
            "asset": code,
            "date": today.isoformat(),
            "phase": record.phase_at(look.as_of.time_ms).value,
            "until_ms": record.until_ms or None,
            "days": [
                asdict(day) | {"date": date_of(day.date).isoformat()}
                for day in business_days(look, code, *span)
            ],
        }, look.as_of

    return etag_response(request, *await ask(request, read))


QUEUE_HANDLERS: Final[Mapping[str, Handler]] = {
    "queue": queue,
    "liquidity": bank_liquidity,
    "gridlock": gridlock,
    "calendar": calendar,
}


def _asset(query: Mapping[str, str]) -> str:
    if not query.get("asset"):
        raise Refused(RejectReason.BAD_REQUEST, "asset is required, for example ?asset=USD.")
    return query["asset"].upper()


def _bank(query: Mapping[str, str]) -> int | None:
    return number_from(query["bank"], "bank") if "bank" in query else None


def _date(text: str) -> date:
    try:
        return date.fromisoformat(text)
    except ValueError:
        raise Refused(RejectReason.BAD_REQUEST, "date must be a day such as 2026-12-23.") from None


def _minor(**amounts: int | None) -> dict[str, str | None]:
    return {
        f"{name}_minor": None if minor is None else str(minor) for name, minor in amounts.items()
    }


def _payment_document(payment: queues.QueuedPayment) -> dict[str, Any]:
    return {
        "place": str(payment.place),
        "time_ms": payment.time_ms,
        "digest": payment.digest.hex(),
        "id": payment.id.hex(),
        "reference": payment.reference,
        "payer": party_document(payment.payer),
        "payee": party_document(payment.payee),
        "amount_minor": str(payment.amount_minor),
        "priority": payment.priority.name.lower(),
        "earliest_ms": payment.earliest_ms,
        "settle_by_ms": payment.settle_by_ms,
        "waiting_for": payment.waiting_for.value,
    }


def _account_document(position: liquidity.AccountLiquidity) -> dict[str, Any]:
    totals, settled = position.totals, position.turnover
    return {
        "account": party_document(position.account),
        **_minor(opening=totals.opening_minor, received=settled.received_minor),
        **_minor(paid=settled.paid_minor, balance=totals.closing_minor, lowest=totals.lowest_minor),
        "curve": [
            {"time_ms": each.time_ms, **_minor(balance=each.balance_minor)}
            for each in position.curve
        ],
        "queue": position.needs and _needs_document(position.needs),
    }


def _needs_document(needs: liquidity.QueueNeeds) -> dict[str, Any]:
    return {
        "due": needs.due,
        "timed": needs.timed,
        **_minor(due=needs.due_minor, timed=needs.timed_minor, blocked=needs.funds.blocked_minor),
        "is_restricted": needs.funds.is_stopped,
        "release_next": _minor(gross=needs.next.gross_minor, netted=needs.next.netted_minor),
        "release_all": _minor(gross=needs.all.gross_minor, netted=needs.all.netted_minor),
    }


def _gridlock_document(found: liquidity.Gridlock) -> dict[str, Any]:
    return {
        "asset": found.asset.code,
        "exponent": found.asset.exponent,
        "payments": found.payments,
        "settling": found.settling,
        **_minor(amount=found.amount_minor, short=found.short_minor, settling=found.settling_minor),
        "accounts": [
            {
                "account": party_document(each.account),
                "payments": each.payments,
                **_minor(outgoing=each.outgoing_minor, incoming=each.incoming_minor),
                **_minor(funds=each.funds_minor, short=each.short_minor),
                "oldest_ms": each.oldest_ms,
                "is_restricted": each.is_stopped,
            }
            for each in found.accounts
        ],
    }
