"""HTTP handlers for the receipts of payments of any age. Receipts are built from stored blocks,
without contacting a node.

The books service's visibility rules determine who may fetch a receipt, and `block_store` builds it.
"""

from aiohttp import web

from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.errors import Refused
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.services.books import queries
from tallystick.services.books.api.dependencies import get_viewer, run_query
from tallystick.services.books.api.etag_responses import set_freshness_headers
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, read_query_params
from tallystick.services.books.database.cursor import LedgerPosition, parse_cursor
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import AsOf
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.queries.pending import find_party_outcome_position
from tallystick.services.books.queries.receipt_redaction import fetch_visible_receipt


async def get_receipt_by_id(request: web.Request) -> web.Response:
    """Return a payment's receipt by payer account and id, in the format that nodes serve and
    `tallystick receipt verify` accepts.
    """
    return await _respond_with_receipt(
        request, (parse_path_bytes(request, "account", 20), parse_path_bytes(request, "id", 32))
    )


async def get_receipt_at_position(request: web.Request) -> web.Response:
    """Return the receipt of the payment at a ledger position."""
    return await _respond_with_receipt(request, parse_cursor(request.match_info["place"]).place)


async def _respond_with_receipt(
    request: web.Request, locator: LedgerPosition | tuple[bytes, bytes]
) -> web.Response:
    read_query_params(request, frozenset({MIN_HEIGHT}))
    receipt, as_of = await run_query(request, _read_receipt, get_viewer(request), locator)
    response = web.Response(body=receipt_to_bytes(receipt), content_type="application/json")
    set_freshness_headers(response, as_of)
    return response


def _read_receipt(
    snapshot: ReadSnapshot, viewer: Viewer, locator: LedgerPosition | tuple[bytes, bytes]
) -> tuple[Receipt, AsOf]:
    """Return the receipt of a payment, located by its position or by (payer, payment id)."""
    try:
        position = queries.get_payment(snapshot, viewer, locator).place
    except Refused:
        if isinstance(locator, LedgerPosition):
            raise
        party_position = find_party_outcome_position(snapshot, viewer, *locator)
        if party_position is None:
            raise
        position = party_position
    return fetch_visible_receipt(snapshot, viewer, position), snapshot.as_of
