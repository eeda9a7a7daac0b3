"""API endpoint that reports how much of an incoming payment the payee's bank has sent back to the
payer.
"""

from typing import Final

from aiohttp import web

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.parameters import path_bytes
from tallystick.server.http.route import Route
from tallystick.services.books.api.dependencies import ask, viewer_in
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, query_of
from tallystick.services.books.api.schemas import AsOf, Minor, Model
from tallystick.services.books.cursor import parse_place
from tallystick.services.books.queries import returns


class Returned(Model):
    """The amount of a payment that the account's bank has returned with a pacs.004."""

    settled_minor: Minor
    pending_minor: Minor
    """Ordered but not final. It may still fail."""
    as_of: AsOf


RETURNS_ROUTES: Final = (
    Route(
        "returned",
        "GET",
        "/v1/accounts/{account}/returns/{place}",
        frozenset({Scope.READ_OWN, Scope.READ_ALL, Scope.READ_ACCOUNTS}),
        "Get the amount of an incoming payment that the account's bank has returned with a "
        "pacs.004.",
        Returned,
        query=((MIN_HEIGHT, "Respond with 503 unless this block has been indexed."),),
        refusals=(
            RejectReason.BAD_REQUEST,
            RejectReason.BAD_FIELD,
            RejectReason.NOT_READY,
            RejectReason.FOREIGN_ACCOUNT,
            RejectReason.NOT_FOUND,
        ),
    ),
)


async def returned(request: web.Request) -> web.Response:
    """Return the settled and pending amounts that were returned for an incoming payment."""
    account, place = path_bytes(request, "account", 20), parse_place(request.match_info["place"])
    query_of(request, frozenset({MIN_HEIGHT}))
    settled_minor, pending_minor, as_of = await ask(
        request, returns.returned, viewer_in(request), account, place
    )
    document = {"settled_minor": str(settled_minor), "pending_minor": str(pending_minor)}
    return etag_response(request, document, as_of)
