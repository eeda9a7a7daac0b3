"""API endpoint that reports how much of an incoming payment the payee's bank has sent back to the
payer.
"""

from typing import Final

from aiohttp import web

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.route import Route
from tallystick.services.books.api.dependencies import get_viewer, run_query
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, read_query_params
from tallystick.services.books.api.schemas import AsOf, Minor, Model
from tallystick.services.books.api.serializers import serialize_as_of
from tallystick.services.books.database.cursor import parse_position
from tallystick.services.books.payments.returns import queries as returns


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


async def get_returned_amounts(request: web.Request) -> web.Response:
    """Return the settled and pending amounts that were returned for an incoming payment."""
    account = parse_path_bytes(request, "account", 20)
    position = parse_position(request.match_info["place"])
    read_query_params(request, frozenset({MIN_HEIGHT}))
    settled_minor, pending_minor, as_of = await run_query(
        request, returns.fetch_return_totals, get_viewer(request), account, position
    )
    document = Returned(
        settled_minor=str(settled_minor),
        pending_minor=str(pending_minor),
        as_of=serialize_as_of(as_of),
    )
    return etag_response(request, document, as_of)
