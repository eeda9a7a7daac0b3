"""Routes and handlers for queues, liquidity, gridlock and business calendars."""

from collections.abc import Mapping
from datetime import date
from typing import Any, Final

from aiohttp import web
from msgspec.structs import asdict

from tallystick.network.wire.date_periods import parse_period
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.queues import date_from_number
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import Handler
from tallystick.server.http.route import Route
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, run_query
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    parse_int_param,
    read_query_params,
)
from tallystick.services.books.api.serializers import party_document
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import AsOf
from tallystick.services.books.queries.business_dates import (
    business_days,
    get_current_business_date,
    load_current_calendar,
)
from tallystick.services.books.treasury.queues import liquidity
from tallystick.services.books.treasury.queues import queries as queues
from tallystick.services.books.treasury.queues import schemas as queue_schemas

_INSTITUTION_SCOPES: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_ASSET_PARAM: Final = ("asset", "An asset code, such as USD. Required.")
_BANK_PARAM: Final = ("bank", "The bank's number. Required for a supervisor.")
_MIN_HEIGHT_PARAM: Final = (MIN_HEIGHT, "Respond with 503 unless this block has been indexed.")
_REFUSALS: Final = (RejectReason.BAD_REQUEST, RejectReason.BAD_FIELD, RejectReason.NOT_READY)

QUEUE_ROUTES: Final = (
    Route(
        "queue",
        "GET",
        "/v1/queue",
        _INSTITUTION_SCOPES,
        "List a bank's queued payments in one asset, front first.",
        queue_schemas.PaymentQueue,
        query=(_ASSET_PARAM, _BANK_PARAM, _MIN_HEIGHT_PARAM),
        refusals=_REFUSALS,
    ),
    Route(
        "liquidity",
        "GET",
        "/v1/liquidity",
        _INSTITUTION_SCOPES,
        "Get a bank's position, its liquidity curve and the funds that would release its queue.",
        queue_schemas.Liquidity,
        query=(
            _ASSET_PARAM,
            _BANK_PARAM,
            ("date", "A business date. Default: the current one."),
            _MIN_HEIGHT_PARAM,
        ),
        refusals=_REFUSALS,
    ),
    Route(
        "gridlock",
        "GET",
        "/v1/gridlock",
        frozenset({Scope.READ_ALL}),
        "List the queued value that netting cannot settle, and each bank's shortfall.",
        queue_schemas.Gridlocks,
        query=(_MIN_HEIGHT_PARAM,),
        refusals=_REFUSALS,
    ),
    Route(
        "calendar",
        "GET",
        "/v1/calendar",
        _INSTITUTION_SCOPES | {Scope.READ_ACCOUNTS},
        "Get an asset's business date and phase, and its past or planned business days.",
        queue_schemas.BusinessCalendar,
        query=(
            _ASSET_PARAM,
            ("period", "A year, month or day. Default: the current and all planned days."),
            _MIN_HEIGHT_PARAM,
        ),
        refusals=_REFUSALS,
    ),
)

_QueryResult = tuple[dict[str, Any], AsOf]


async def get_queue(request: web.Request) -> web.Response:
    """Return a bank's whole queue, which the ledger limits to 1,000 payments."""
    query, viewer = (
        read_query_params(request, frozenset({"asset", "bank", MIN_HEIGHT})),
        get_viewer(request),
    )

    def read_queue(snapshot: ReadSnapshot) -> _QueryResult:
        queued_payments = queues.get_bank_queue(
            snapshot, viewer, _require_asset_param(query), _parse_bank_param(query)
        )
        asset = queues.require_asset(snapshot, _require_asset_param(query))
        payments = list(map(_payment_document, queued_payments))
        return {
            "asset": asset.code,
            "exponent": asset.exponent,
            "payments": payments,
        }, snapshot.as_of

    return etag_response(request, *await run_query(request, read_queue))


async def get_liquidity(request: web.Request) -> web.Response:
    """Return the positions of a bank's settlement accounts on a business date."""
    query = read_query_params(request, frozenset({"asset", "bank", "date", MIN_HEIGHT}))
    viewer, zone = get_viewer(request), request.app[BOOKS].zone

    def read_liquidity(snapshot: ReadSnapshot) -> _QueryResult:
        day = _parse_date(query["date"]) if "date" in query else None
        report = liquidity.get_bank_liquidity(
            snapshot, viewer, _require_asset_param(query), zone, _parse_bank_param(query), day
        )
        return {
            "asset": report.asset.code,
            "exponent": report.asset.exponent,
            "date": report.date.isoformat(),
            "first_height": report.period.first_height,
            "last_height": report.period.last_height,
            "has_ended": report.period.has_ended,
            "accounts": list(map(_account_document, report.accounts)),
        }, snapshot.as_of

    return etag_response(request, *await run_query(request, read_liquidity))


async def get_gridlocks(request: web.Request) -> web.Response:
    """Return the gridlock of each asset."""
    read_query_params(request, frozenset({MIN_HEIGHT}))
    viewer = get_viewer(request)

    def read_gridlocks(snapshot: ReadSnapshot) -> _QueryResult:
        gridlocks = liquidity.list_gridlocks(snapshot, viewer)
        return {"assets": list(map(_gridlock_document, gridlocks))}, snapshot.as_of

    return etag_response(request, *await run_query(request, read_gridlocks))


async def get_calendar(request: web.Request) -> web.Response:
    """Return an asset's business date, phase and business days."""
    query = read_query_params(request, frozenset({"asset", "period", MIN_HEIGHT}))
    zone = request.app[BOOKS].zone

    def read_calendar(snapshot: ReadSnapshot) -> _QueryResult:
        code = queues.require_asset(snapshot, _require_asset_param(query)).code
        record, today = (
            load_current_calendar(snapshot, code),
            get_current_business_date(snapshot, code, zone),
        )
        span = parse_period(query["period"]) if "period" in query else (today, date.max)
        return {
            "asset": code,
            "date": today.isoformat(),
            "phase": record.phase_at(snapshot.as_of.time_ms).value,
            "until_ms": record.until_ms or None,
            "days": [
                asdict(day) | {"date": date_from_number(day.date).isoformat()}
                for day in business_days(snapshot, code, *span)
            ],
        }, snapshot.as_of

    return etag_response(request, *await run_query(request, read_calendar))


QUEUE_HANDLERS: Final[Mapping[str, Handler]] = {
    "queue": get_queue,
    "liquidity": get_liquidity,
    "gridlock": get_gridlocks,
    "calendar": get_calendar,
}


def _require_asset_param(query: Mapping[str, str]) -> str:
    if not query.get("asset"):
        raise Refused(RejectReason.BAD_REQUEST, "asset is required, for example ?asset=USD.")
    return query["asset"].upper()


def _parse_bank_param(query: Mapping[str, str]) -> int | None:
    return parse_int_param(query["bank"], "bank") if "bank" in query else None


def _parse_date(text: str) -> date:
    try:
        return date.fromisoformat(text)
    except ValueError:
        raise Refused(RejectReason.BAD_REQUEST, "date must be a day such as 2026-12-23.") from None


def _minor_fields(**amounts: int | None) -> dict[str, str | None]:
    return {
        f"{name}_minor": None if amount is None else str(amount) for name, amount in amounts.items()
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
    totals, turnover = position.totals, position.turnover
    return {
        "account": party_document(position.account),
        **_minor_fields(opening=totals.opening_minor, received=turnover.received_minor),
        **_minor_fields(
            paid=turnover.paid_minor, balance=totals.closing_minor, lowest=totals.lowest_minor
        ),
        "curve": [
            {"time_ms": point.time_ms, **_minor_fields(balance=point.balance_minor)}
            for point in position.curve
        ],
        "queue": position.needs and _needs_document(position.needs),
    }


def _needs_document(needs: liquidity.QueueNeeds) -> dict[str, Any]:
    return {
        "due": needs.due,
        "timed": needs.timed,
        **_minor_fields(
            due=needs.due_minor, timed=needs.timed_minor, blocked=needs.funds.blocked_minor
        ),
        "is_restricted": needs.funds.is_stopped,
        "release_next": _minor_fields(gross=needs.next.gross_minor, netted=needs.next.netted_minor),
        "release_all": _minor_fields(gross=needs.all.gross_minor, netted=needs.all.netted_minor),
    }


def _gridlock_document(gridlock: liquidity.Gridlock) -> dict[str, Any]:
    return {
        "asset": gridlock.asset.code,
        "exponent": gridlock.asset.exponent,
        "payments": gridlock.payments,
        "settling": gridlock.settling,
        **_minor_fields(
            amount=gridlock.amount_minor,
            short=gridlock.short_minor,
            settling=gridlock.settling_minor,
        ),
        "accounts": [
            {
                "account": party_document(shortfall.account),
                "payments": shortfall.payments,
                **_minor_fields(
                    outgoing=shortfall.outgoing_minor, incoming=shortfall.incoming_minor
                ),
                **_minor_fields(funds=shortfall.funds_minor, short=shortfall.short_minor),
                "oldest_ms": shortfall.oldest_ms,
                "is_restricted": shortfall.is_stopped,
            }
            for shortfall in gridlock.accounts
        ],
    }
