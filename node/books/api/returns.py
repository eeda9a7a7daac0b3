"""HTTP handler for the returned amount of an incoming payment."""

from aiohttp import web

from tallystick.node.api.ledger_reads import path_bytes
from tallystick.node.books.api.answering import answer
from tallystick.node.books.api.parameters import MIN_HEIGHT, query_of
from tallystick.node.books.api.parts import ask, viewer_in
from tallystick.node.books.asking import returns
from tallystick.node.books.places import place_from


async def returned(request: web.Request) -> web.Response:
    """Handle the route `returned`."""
    account, place = path_bytes(request, "account", 20), place_from(request.match_info["place"])
    query_of(request, frozenset({MIN_HEIGHT}))
    settled_minor, pending_minor, as_of = await ask(
        request, returns.returned, viewer_in(request), account, place
    )
    document = {"settled_minor": str(settled_minor), "pending_minor": str(pending_minor)}
    return answer(request, document, as_of)
