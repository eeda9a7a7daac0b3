"""Schemas, route and handler for listing the payments made for a payment request."""

from typing import Any, Final

from aiohttp import web

from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.parameters import path_bytes
from tallystick.server.http.route import Route
from tallystick.services.books import view_models
from tallystick.services.books.api import serializers
from tallystick.services.books.api.dependencies import ask, viewer_in
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.pending import PendingPayment, pending_document
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, query_of
from tallystick.services.books.api.schemas import AsOf, Line, Minor, Model, PlaceText, optional
from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.books.queries import payment_requests
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.pending import PendingQuery, pending_payments
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer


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
    authorized: list[PendingPayment] | None = optional()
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


async def request_payments(request: web.Request) -> web.Response:
    """Return the settled and pending payments for one of an account's payment requests."""
    account, commitment = path_bytes(request, "account", 20), path_bytes(request, "commitment", 32)
    query = query_of(request, frozenset({"after", MIN_HEIGHT}))
    after = parse_place(query["after"]) if "after" in query else None
    viewer = viewer_in(request)
    return etag_response(
        request, *await ask(request, _document, viewer, account, commitment, after)
    )


def _document(
    look: ReadSnapshot, viewer: Viewer, account: bytes, commitment: bytes, after: Place | None
) -> tuple[dict[str, Any], view_models.AsOf]:
    page, processing = payment_requests.request_payments(look, viewer, account, commitment, after)
    wanted = PendingQuery(account, PendingState.CAPTURE, commitment, limit=LIMIT_MAX)
    authorized = [
        pending_document(each)
        for each in pending_payments(look, viewer, wanted).lines
        if each.legs[0].payee.account == account
    ]
    document = {
        "lines": [serializers.event_document(line) for line in page.lines],
        "next": serializers.place_of(page.next),
        "processing": [
            {
                "asset": each.asset.code,
                "exponent": each.asset.exponent,
                "amount_minor": str(each.amount_minor),
                "until_ms": each.until_ms,
            }
            for each in processing
        ],
    }
    return document | ({"authorized": authorized} if authorized else {}), look.as_of
