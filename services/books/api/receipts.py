"""HTTP handlers for the receipts of payments of any age. Receipts are built from stored blocks,
without contacting a node.

The books service's visibility rules determine who may fetch a receipt, and `block_store` builds it.
"""

from aiohttp import web

from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.errors import Refused
from tallystick.server.http.parameters import path_bytes
from tallystick.services.books import queries
from tallystick.services.books.api.dependencies import ask, viewer_in
from tallystick.services.books.api.etag_responses import set_freshness_headers
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, query_of
from tallystick.services.books.cursor import Place, parse_cursor
from tallystick.services.books.queries.pending import outcome_for_party
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.receipt_redaction import receipt_for
from tallystick.services.books.view_models import AsOf
from tallystick.services.books.visibility import Viewer


async def receipt(request: web.Request) -> web.Response:
    """Return a payment's receipt by payer account and id, in the format that nodes serve and
    `tallystick receipt verify` accepts.
    """
    return await _receipt(
        request, (path_bytes(request, "account", 20), path_bytes(request, "id", 32))
    )


async def receipt_at(request: web.Request) -> web.Response:
    """Return the receipt of the payment at a ledger position."""
    return await _receipt(request, parse_cursor(request.match_info["place"]).place)


async def _receipt(request: web.Request, which: Place | tuple[bytes, bytes]) -> web.Response:
    query_of(request, frozenset({MIN_HEIGHT}))
    found, as_of = await ask(request, _found, viewer_in(request), which)
    response = web.Response(body=receipt_to_bytes(found), content_type="application/json")
    set_freshness_headers(response, as_of)
    return response


def _found(
    look: ReadSnapshot, viewer: Viewer, which: Place | tuple[bytes, bytes]
) -> tuple[Receipt, AsOf]:
    try:
        place = queries.payment(look, viewer, which).place
    except Refused:
        shared = None if isinstance(which, Place) else outcome_for_party(look, viewer, *which)
        if shared is None:
            raise
        place = shared
    return receipt_for(look, viewer, place), look.as_of
