"""Schemas, route and handler for listing the payments made for a payment request."""

from typing import Any, Final

from aiohttp import web

from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.route import Route
from tallystick.services.books.api import serializers
from tallystick.services.books.api.dependencies import get_viewer, run_query
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, read_query_params
from tallystick.services.books.api.schemas import (
    AsOf,
    Line,
    Minor,
    Model,
    PlaceText,
    optional_field,
)
from tallystick.services.books.database import view_models
from tallystick.services.books.database.cursor import Place, parse_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.payments.pending.routes import PendingPayment, pending_document
from tallystick.services.books.payments.requests import queries as payment_requests
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.pending import PendingQuery, list_pending_payments


class ProcessingPayment(Model):
    """A payment for the request that is ordered but not final. It may still fail."""

    asset: str
    exponent: int
    amount_minor: Minor
    until_ms: int
    """The payment cannot settle after this time."""


class RequestPayments(Model):
    """The payments into an account that refer to one payment request."""

    lines: list[Line]
    """Settled payments, oldest first."""
    next: PlaceText | None
    """Pass it as `after` to get the next page; null on the last page."""
    processing: list[ProcessingPayment]
    authorized: list[PendingPayment] | None = optional_field()
    """Open authorizations for the request. Absent if there are none."""
    as_of: AsOf


REQUESTS_ROUTES: Final = (
    Route(
        "request_payments",
        "GET",
        "/v1/accounts/{account}/requests/{commitment}",
        frozenset({Scope.READ_OWN, Scope.READ_ALL, Scope.READ_ACCOUNTS}),
        "List the settled and pending payments for one of the account's payment requests.",
        RequestPayments,
        query=(
            ("after", "A position: return only later payments."),
            (MIN_HEIGHT, "Respond with 503 unless this block has been indexed."),
        ),
        refusals=(
            RejectReason.BAD_REQUEST,
            RejectReason.BAD_FIELD,
            RejectReason.NOT_READY,
            RejectReason.FOREIGN_ACCOUNT,
            RejectReason.NOT_FOUND,
        ),
    ),
)


async def list_request_payments(request: web.Request) -> web.Response:
    """Return the settled and pending payments for one of an account's payment requests."""
    account, commitment = (
        parse_path_bytes(request, "account", 20),
        parse_path_bytes(request, "commitment", 32),
    )
    query = read_query_params(request, frozenset({"after", MIN_HEIGHT}))
    after = parse_position(query["after"]) if "after" in query else None
    viewer = get_viewer(request)
    return etag_response(
        request,
        *await run_query(request, _read_request_payments, viewer, account, commitment, after),
    )


def _read_request_payments(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, commitment: bytes, after: Place | None
) -> tuple[dict[str, Any], view_models.AsOf]:
    page, processing = payment_requests.list_request_payments(
        snapshot, viewer, account, commitment, after
    )
    pending_query = PendingQuery(account, PendingState.CAPTURE, commitment, limit=LIMIT_MAX)
    authorized = [
        pending_document(payment)
        for payment in list_pending_payments(snapshot, viewer, pending_query).lines
        if payment.legs[0].payee.account == account
    ]
    document = {
        "lines": [serializers.event_document(line) for line in page.lines],
        "next": serializers.format_position(page.next),
        "processing": [
            {
                "asset": payment.asset.code,
                "exponent": payment.asset.exponent,
                "amount_minor": str(payment.amount_minor),
                "until_ms": payment.until_ms,
            }
            for payment in processing
        ],
    }
    return document | ({"authorized": authorized} if authorized else {}), snapshot.as_of
