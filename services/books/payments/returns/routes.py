"""API endpoint that reports how much of an incoming payment the payee's bank has sent back to the
payer.
"""

from typing import Final

from aiohttp import web

from tallystick.server.http.parameters import parse_path_bytes
from tallystick.services.books.api.dependencies import get_viewer, run_query
from tallystick.services.books.api.route_table import BooksRouteTable
from tallystick.services.books.api.route_terms import ACCOUNT_REFUSALS, MIN_HEIGHT_PARAM, READERS
from tallystick.services.books.api.schemas import AsOf, Minor, Model
from tallystick.services.books.api.serializers import serialize_as_of
from tallystick.services.books.database.cursor import parse_position
from tallystick.services.books.payments.returns.queries import fetch_return_totals


class Returned(Model):
    """The amount of a payment that the account's bank has returned with a pacs.004."""

    settled_minor: Minor
    pending_minor: Minor
    """Ordered but not final. It may still fail."""
    as_of: AsOf


ROUTES: Final = BooksRouteTable(has_etags=True, refusals=ACCOUNT_REFUSALS)


@ROUTES.add(
    "returned", "GET /v1/accounts/{account}/returns/{place}", READERS, query=MIN_HEIGHT_PARAM
)
async def get_returned_amounts(request: web.Request) -> Returned:
    """Get the amount of an incoming payment that the account's bank has returned with a
    pacs.004.
    """
    account = parse_path_bytes(request, "account", 20)
    position = parse_position(request.match_info["place"])
    settled_minor, pending_minor, as_of = await run_query(
        request, fetch_return_totals, get_viewer(request), account, position
    )
    return Returned(
        settled_minor=str(settled_minor),
        pending_minor=str(pending_minor),
        as_of=serialize_as_of(as_of),
    )
