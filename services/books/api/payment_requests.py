"""HTTP handler that lists the payments made for a payment request."""

from aiohttp import web

from tallystick.server.http.parameters import path_bytes
from tallystick.services.books.api import serializers
from tallystick.services.books.api.dependencies import ask, viewer_in
from tallystick.services.books.api.etag_responses import answer
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, query_of
from tallystick.services.books.cursor import place_from
from tallystick.services.books.queries import payment_requests


async def request_payments(request: web.Request) -> web.Response:
    """Return the settled and pending payments for one of an account's payment requests."""
    account, commitment = path_bytes(request, "account", 20), path_bytes(request, "commitment", 32)
    query = query_of(request, frozenset({"after", MIN_HEIGHT}))
    after = place_from(query["after"]) if "after" in query else None
    page, processing = await ask(
        request, payment_requests.request_payments, viewer_in(request), account, commitment, after
    )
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
    return answer(request, document, page.as_of)
