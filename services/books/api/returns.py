"""HTTP handler for the returned amount of an incoming payment."""

from aiohttp import web

from tallystick.server.http.parameters import path_bytes
from tallystick.services.books.api.dependencies import ask, viewer_in
from tallystick.services.books.api.etag_responses import answer
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, query_of
from tallystick.services.books.cursor import place_from
from tallystick.services.books.queries import returns


async def returned(request: web.Request) -> web.Response:
    """Return the settled and pending amounts that were returned for an incoming payment."""
    account, place = path_bytes(request, "account", 20), place_from(request.match_info["place"])
    query_of(request, frozenset({MIN_HEIGHT}))
    settled_minor, pending_minor, as_of = await ask(
        request, returns.returned, viewer_in(request), account, place
    )
    document = {"settled_minor": str(settled_minor), "pending_minor": str(pending_minor)}
    return answer(request, document, as_of)
