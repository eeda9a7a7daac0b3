"""Schemas, route and handler for listing the payments made for a payment request."""

from typing import Final

from aiohttp import web
from msgspec import UNSET, Struct, UnsetType

from tallystick.network.proofs.history_entries import Line, Minor, PlaceText
from tallystick.network.proofs.pending_records import PendingState
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.services.books.api import serializers
from tallystick.services.books.api.dependencies import get_viewer, run_query
from tallystick.services.books.api.route_table import QUERY, BooksRouteTable
from tallystick.services.books.api.route_terms import ACCOUNT_REFUSALS, MIN_HEIGHT_PARAM, READERS
from tallystick.services.books.payments.pending.routes import (
    PendingPayment,
    serialize_pending_payment,
)
from tallystick.services.books.payments.requests import queries as payment_requests
from tallystick.services.database.cursor import LedgerPosition, parse_position
from tallystick.services.database.queries.filters import LIMIT_MAX
from tallystick.services.database.queries.pending import PendingQuery, list_pending_payments
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import AsOf
from tallystick.services.database.visibility import Viewer


class ProcessingPayment(Struct, frozen=True, kw_only=True):
    """A payment for a payment request that is in a block but is not final and may still fail."""

    asset: str
    exponent: int
    amount_minor: Minor
    until_ms: int
    """The payment cannot settle after this time."""


class RequestPayments(Struct, frozen=True, kw_only=True):
    """The payments into an account that refer to one payment request."""

    lines: list[Line]
    """Settled payments, oldest first."""
    next: PlaceText | None
    """Pass this as `after` to get the next page; null on the last page."""
    processing: list[ProcessingPayment]
    authorized: list[PendingPayment] | UnsetType = UNSET
    """Open authorizations for the request. Absent if there are none."""
    as_of: AsOf


ROUTES: Final = BooksRouteTable(has_etags=True, refusals=ACCOUNT_REFUSALS)


@ROUTES.add(
    "request_payments",
    "GET /v1/accounts/{account}/requests/{commitment}",
    READERS,
    query={"after": "Return only payments after this position.", **MIN_HEIGHT_PARAM},
)
async def list_request_payments(request: web.Request) -> RequestPayments:
    """List the settled and pending payments for one of the account's payment requests."""
    account = parse_path_bytes(request, "account", 20)
    commitment = parse_path_bytes(request, "commitment", 32)
    query = request[QUERY]
    after = parse_position(query["after"]) if "after" in query else None
    viewer = get_viewer(request)
    return await run_query(request, _read_request_payments, viewer, account, commitment, after)


def _read_request_payments(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    account: bytes,
    commitment: bytes,
    after: LedgerPosition | None,
) -> RequestPayments:
    page, processing_payments = payment_requests.list_request_payments(
        snapshot, viewer, account, commitment, after
    )
    pending_query = PendingQuery(account, PendingState.CAPTURE, commitment, limit=LIMIT_MAX)
    authorizations = [
        serialize_pending_payment(payment)
        for payment in list_pending_payments(snapshot, viewer, pending_query).lines
        if payment.legs[0].payee.account == account
    ]
    return serializers.build_document(
        RequestPayments,
        page,
        lines=map(serializers.serialize_history_entry, page.lines),
        processing=processing_payments,
        authorized=authorizations or UNSET,
    )
