"""HTTP handlers for accounts, balances, histories, payment searches and single payments. Each
response is read from one database snapshot.
"""

from dataclasses import replace
from typing import Any, Final
from urllib.parse import urlencode

from aiohttp import hdrs, web
from msgspec import structs

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.services.books import queries
from tallystick.services.books.api import documents, schemas, serializers
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, run_query
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    parse_account_param,
    parse_height_param,
    parse_int_param,
    parse_search_query,
    parse_time_parameter,
    read_query_params,
)
from tallystick.services.books.database import view_models
from tallystick.services.books.database.cursor import LedgerPosition, decode_position, parse_cursor
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.queries.message_details import attach_gateway_messages
from tallystick.services.books.queries.payments import get_payment_legs

PAGING_PARAMS: Final = frozenset({"after", "before", "order", "limit"})
FILTER_PARAMS: Final = frozenset(
    {"asset", "other", "amount_min", "amount_max", "since", "until", "status", "reason", "id"}
)
_SEARCH_PARAMS: Final = PAGING_PARAMS | FILTER_PARAMS | {MIN_HEIGHT}
_ACCOUNTS_LIMIT: Final = 50


async def list_accounts(request: web.Request) -> web.Response:
    """Return one page of the accounts that the caller may access."""
    query = read_query_params(request, frozenset({"bank", "after", "limit", MIN_HEIGHT}))
    bank = parse_int_param(query["bank"], "bank") if "bank" in query else None
    after = parse_account_param(query["after"], "after") if "after" in query else None
    limit = parse_int_param(query.get("limit", str(_ACCOUNTS_LIMIT)), "limit")
    if not 1 <= limit <= queries.LIMIT_MAX:
        raise Refused(RejectReason.BAD_REQUEST, f"limit must be between 1 and {queries.LIMIT_MAX}.")

    def read_accounts(
        snapshot: ReadSnapshot, viewer: Viewer
    ) -> tuple[tuple[view_models.IndexedAccount, ...], view_models.AsOf]:
        return queries.list_accounts(snapshot, viewer, bank, after, limit), snapshot.as_of

    accounts, as_of = await run_query(request, read_accounts, get_viewer(request))
    model = schemas.Accounts.model_construct(
        accounts=[
            schemas.Account(
                account=account.account.hex(),
                participant=account.participant,
                bank=account.bank,
                serial=account.serial,
                tier=account.tier,
            )
            for account in accounts
        ],
        next=accounts[-1].account.hex() if len(accounts) == limit else None,
    )
    return etag_response(request, model, as_of)


async def get_balances(request: web.Request) -> web.Response:
    """Return an account's balances, either now or as of a given height or time."""
    account = parse_path_bytes(request, "account", 20)
    zone = request.app[BOOKS].zone
    query = read_query_params(request, frozenset({"height", "time", MIN_HEIGHT}))
    if "height" in query and "time" in query:
        raise Refused(RejectReason.BAD_REQUEST, "Specify either height or time, not both.")

    def read_balances(
        snapshot: ReadSnapshot, viewer: Viewer
    ) -> tuple[int, tuple[view_models.Balance, ...], view_models.AsOf]:
        height = snapshot.as_of.height
        if "height" in query:
            height = parse_height_param(query["height"], "height")
        elif "time" in query:
            time_ms = parse_time_parameter(query["time"], "time", zone)
            height = queries.find_height_at(snapshot, time_ms)
        return height, queries.read_balances(snapshot, viewer, account, height), snapshot.as_of

    height, balances, as_of = await run_query(request, read_balances, get_viewer(request))
    model = schemas.Balances.model_construct(
        account=account.hex(), height=height, balances=serializers.serialize_balances(balances)
    )
    return etag_response(request, model, as_of)


async def get_history(request: web.Request) -> web.Response:
    """Return one page of an account's history."""
    account = parse_path_bytes(request, "account", 20)
    query = read_query_params(request, _SEARCH_PARAMS)
    after = parse_cursor(query.pop("after")) if "after" in query else None
    before = parse_cursor(query.pop("before")) if "before" in query else None
    search_query = parse_search_query(query, request.app[BOOKS].zone)
    # A cursor can point into a position. Query whole positions, and trim the lines afterwards.
    after_position = None if after is None else after.last_complete_position
    before_position = None
    if before is not None:
        offset = 0 if before.is_end_of_position else 1
        before_position = decode_position(before.place.position + offset)
    payment_query = replace(search_query, after=after_position, before=before_position)
    page = await run_query(request, queries.history, get_viewer(request), account, payment_query)
    lines = [
        serializers.serialize_history_entry(line)
        for line in page.lines
        if (after is None or line.cursor > after) and (before is None or line.cursor < before)
    ]
    document = documents.PageOfLines(lines=lines, **_paging_fields(page))
    response = etag_response(request, document, page.as_of)
    return _add_next_link(request, response, page, payment_query)


async def get_payments(request: web.Request) -> web.Response:
    """Return one page of matching payments among those that the caller may see."""
    payment_query = parse_search_query(
        read_query_params(request, _SEARCH_PARAMS), request.app[BOOKS].zone
    )

    def search_payments(
        snapshot: ReadSnapshot, viewer: Viewer
    ) -> view_models.Page[view_models.IndexedPayment]:
        page = queries.list_payments(snapshot, viewer, payment_query)
        return replace(page, lines=attach_gateway_messages(snapshot, viewer, page.lines))

    page = await run_query(request, search_payments, get_viewer(request))
    matches = list(map(serializers.serialize_payment_with_message, page.lines))
    document = documents.PageOfPayments(payments=matches, **_paging_fields(page))
    response = etag_response(request, document, page.as_of)
    return _add_next_link(request, response, page, payment_query)


async def get_payment_at_position(request: web.Request) -> web.Response:
    """Return the payment at a ledger position."""
    return await _respond_with_payment(request, parse_cursor(request.match_info["place"]).place)


async def get_payment_by_id(request: web.Request) -> web.Response:
    """Return the payment with a given payer account and id."""
    return await _respond_with_payment(
        request, (parse_path_bytes(request, "account", 20), parse_path_bytes(request, "id", 32))
    )


async def _respond_with_payment(
    request: web.Request, locator: LedgerPosition | tuple[bytes, bytes]
) -> web.Response:
    read_query_params(request, frozenset({MIN_HEIGHT}))

    def read_legs(
        snapshot: ReadSnapshot, viewer: Viewer
    ) -> tuple[tuple[view_models.IndexedPayment, ...], view_models.AsOf]:
        payment_legs = get_payment_legs(snapshot, viewer, locator)
        return attach_gateway_messages(snapshot, viewer, payment_legs), snapshot.as_of

    legs, as_of = await run_query(request, read_legs, get_viewer(request))
    document = documents.OnePayment(
        **structs.asdict(serializers.serialize_payment_with_message(legs[0])),
        legs=serializers.serialize_legs(legs),
        as_of=as_of,
    )
    return etag_response(request, document, as_of)


def _paging_fields(
    page: view_models.Page[view_models.Line] | view_models.Page[view_models.IndexedPayment],
) -> dict[str, Any]:
    return {
        "as_of": page.as_of,
        "next": serializers.format_position(page.next),
        "searched_to": serializers.format_position(page.searched_to),
    }


def _add_next_link(
    request: web.Request,
    response: web.Response,
    page: view_models.Page[view_models.Line] | view_models.Page[view_models.IndexedPayment],
    payment_query: queries.PaymentQuery,
) -> web.Response:
    """Add a `Link` header (RFC 8288) with the URL of the next page, if there is one."""
    if page.next is not None:
        cursor_param = "before" if payment_query.newest_first else "after"
        query = {**request.query, cursor_param: str(page.next)}
        response.headers[hdrs.LINK] = f'<?{urlencode(query)}>; rel="next"'
    return response
