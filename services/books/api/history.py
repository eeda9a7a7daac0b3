"""HTTP handlers for accounts, balances, histories, payment searches and single payments. Each
response is read from one database snapshot.
"""

from dataclasses import replace
from typing import Any, Final
from urllib.parse import urlencode

from aiohttp import hdrs, web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.parameters import path_bytes
from tallystick.services.books import queries, view_models
from tallystick.services.books.api import schemas, serializers
from tallystick.services.books.api.dependencies import BOOKS, ask, viewer_in
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    account_from,
    height_from,
    number_from,
    parse_search_query,
    parse_time_parameter,
    query_of,
)
from tallystick.services.books.cursor import Place, parse_cursor, place_at
from tallystick.services.books.queries.message_details import with_messages
from tallystick.services.books.queries.payments import payment_legs
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer

PAGED: Final = frozenset({"after", "before", "order", "limit"})
FILTERS: Final = frozenset(
    {"asset", "other", "amount_min", "amount_max", "since", "until", "status", "reason", "id"}
)
_SEARCHED: Final = PAGED | FILTERS | {MIN_HEIGHT}
_ACCOUNTS_LIMIT: Final = 50


async def accounts(request: web.Request) -> web.Response:
    """Return one page of the accounts that the caller may access."""
    query = query_of(request, frozenset({"bank", "after", "limit", MIN_HEIGHT}))
    bank = number_from(query["bank"], "bank") if "bank" in query else None
    after = account_from(query["after"], "after") if "after" in query else None
    limit = number_from(query.get("limit", str(_ACCOUNTS_LIMIT)), "limit")
    if not 1 <= limit <= queries.LIMIT_MAX:
        raise Refused(RejectReason.BAD_REQUEST, f"limit must be between 1 and {queries.LIMIT_MAX}.")

    def found(
        look: ReadSnapshot, viewer: Viewer
    ) -> tuple[tuple[view_models.KnownAccount, ...], view_models.AsOf]:
        return queries.accounts_of(look, viewer, bank, after, limit), look.as_of

    known, as_of = await ask(request, found, viewer_in(request))
    model = schemas.Accounts.model_construct(
        accounts=[
            schemas.Account(
                account=each.account.hex(),
                participant=each.participant,
                bank=each.bank,
                serial=each.serial,
                tier=each.tier,
            )
            for each in known
        ],
        next=known[-1].account.hex() if len(known) == limit else None,
    )
    return etag_response(request, model, as_of)


async def balances(request: web.Request) -> web.Response:
    """Return an account's balances, either now or as of a given height or time."""
    account, zone = path_bytes(request, "account", 20), request.app[BOOKS].zone
    query = query_of(request, frozenset({"height", "time", MIN_HEIGHT}))
    if "height" in query and "time" in query:
        raise Refused(RejectReason.BAD_REQUEST, "Specify either height or time, not both.")

    def found(
        look: ReadSnapshot, viewer: Viewer
    ) -> tuple[int, tuple[view_models.Balance, ...], view_models.AsOf]:
        height = look.as_of.height
        if "height" in query:
            height = height_from(query["height"], "height")
        elif "time" in query:
            height = queries.height_at(look, parse_time_parameter(query["time"], "time", zone))
        return height, queries.balances(look, viewer, account, height), look.as_of

    height, held, as_of = await ask(request, found, viewer_in(request))
    model = schemas.Balances.model_construct(
        account=account.hex(), height=height, balances=serializers.balances_of(held)
    )
    return etag_response(request, model, as_of)


async def history(request: web.Request) -> web.Response:
    """Return one page of an account's history."""
    account = path_bytes(request, "account", 20)
    query = query_of(request, _SEARCHED)
    after, before = (
        parse_cursor(query.pop(name)) if name in query else None for name in ("after", "before")
    )
    wanted = replace(
        parse_search_query(query, request.app[BOOKS].zone),
        after=after and after.last_complete,
        before=before and place_at(before.place.position + (not before.is_whole)),
    )
    page = await ask(request, queries.history, viewer_in(request), account, wanted)
    lines = [
        serializers.event_document(line)
        for line in page.lines
        if (after is None or line.cursor > after) and (before is None or line.cursor < before)
    ]
    model = {"lines": lines, **_cursors(page)}
    return _with_next(request, etag_response(request, model, page.as_of), page, wanted)


async def payments(request: web.Request) -> web.Response:
    """Return one page of matching payments among those that the caller may see."""
    wanted = parse_search_query(query_of(request, _SEARCHED), request.app[BOOKS].zone)

    def search(look: ReadSnapshot, viewer: Viewer) -> view_models.Page[view_models.KnownPayment]:
        page = queries.payments(look, viewer, wanted)
        return replace(page, lines=with_messages(look, viewer, page.lines))

    page = await ask(request, search, viewer_in(request))
    model = {"payments": list(map(_found_document, page.lines)), **_cursors(page)}
    return _with_next(request, etag_response(request, model, page.as_of), page, wanted)


async def payment_at(request: web.Request) -> web.Response:
    """Return the payment at a ledger position."""
    return await _payment(request, parse_cursor(request.match_info["place"]).place)


async def payment(request: web.Request) -> web.Response:
    """Return the payment with a given payer account and id."""
    return await _payment(
        request, (path_bytes(request, "account", 20), path_bytes(request, "id", 32))
    )


async def _payment(request: web.Request, which: Place | tuple[bytes, bytes]) -> web.Response:
    query_of(request, frozenset({MIN_HEIGHT}))

    def found(
        look: ReadSnapshot, viewer: Viewer
    ) -> tuple[tuple[view_models.KnownPayment, ...], view_models.AsOf]:
        return with_messages(look, viewer, payment_legs(look, viewer, which)), look.as_of

    legs, as_of = await ask(request, found, viewer_in(request))
    document = _found_document(legs[0]) | serializers.legs_field(legs)
    return etag_response(request, document, as_of)


def _found_document(payment: view_models.KnownPayment) -> dict[str, Any]:
    return serializers.payment_document(payment) | serializers.gateway_fields(payment)


def _cursors(
    page: view_models.Page[view_models.Line] | view_models.Page[view_models.KnownPayment],
) -> dict[str, Any]:
    return {
        "next": serializers.place_of(page.next),
        "searched_to": serializers.place_of(page.searched_to),
    }


def _with_next(
    request: web.Request,
    response: web.Response,
    page: view_models.Page[view_models.Line] | view_models.Page[view_models.KnownPayment],
    wanted: queries.PaymentQuery,
) -> web.Response:
    """Add a `Link` header (RFC 8288) with the URL of the next page, if there is one."""
    if page.next is not None:
        cursor = "before" if wanted.newest_first else "after"
        query = {**request.query, cursor: str(page.next)}
        response.headers[hdrs.LINK] = f'<?{urlencode(query)}>; rel="next"'
    return response
