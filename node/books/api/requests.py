"""HTTP handler for the payments of a payment request."""

from aiohttp import web

from tallystick.node.api.ledger_reads import path_bytes
from tallystick.node.books.api import documents
from tallystick.node.books.api.answering import answer
from tallystick.node.books.api.parameters import MIN_HEIGHT, query_of
from tallystick.node.books.api.parts import ask, viewer_in
from tallystick.node.books.asking import requests
from tallystick.node.books.places import place_from


async def request_payments(request: web.Request) -> web.Response:
    """Handle the route `request_payments`."""
    account, commitment = path_bytes(request, "account", 20), path_bytes(request, "commitment", 32)
    query = query_of(request, frozenset({"after", MIN_HEIGHT}))
    after = place_from(query["after"]) if "after" in query else None
    page, processing = await ask(
        request, requests.request_payments, viewer_in(request), account, commitment, after
    )
    document = {
        "lines": [documents.event_document(line) for line in page.lines],
        "next": documents.place_of(page.next),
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
    return answer(request, document, page.as_of)
