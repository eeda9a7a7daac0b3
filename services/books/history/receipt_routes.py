"""HTTP handlers for the receipts of payments of any age. Receipts are built from stored blocks,
without contacting a node.

The books service's visibility rules determine who may fetch a receipt.
`database.blocks` builds it.
"""

from typing import Final

from aiohttp import web

from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.schemas import RECEIPT_FILE
from tallystick.services.books.api.dependencies import read_as_viewer
from tallystick.services.books.api.etag_responses import set_freshness_headers
from tallystick.services.books.api.route_table import BooksRouteTable
from tallystick.services.books.api.route_terms import (
    ACCOUNT_REFUSALS,
    LOOKUP_REFUSALS,
    MIN_HEIGHT_PARAM,
    READERS,
)
from tallystick.services.books.api.shard_routing import ShardScope
from tallystick.services.database.cursor import LedgerPosition, parse_cursor
from tallystick.services.database.queries.gaps import find_id_in_gaps
from tallystick.services.database.queries.payments import get_payment
from tallystick.services.database.queries.pending import find_party_outcome_position
from tallystick.services.database.queries.receipt_redaction import fetch_visible_receipt
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import Viewer

ROUTES: Final = BooksRouteTable(refusals=ACCOUNT_REFUSALS, query=MIN_HEIGHT_PARAM)


@ROUTES.add("receipt", "GET /v1/receipts/{account}/{id}", READERS, wire_format=RECEIPT_FILE)
async def get_receipt_by_id(request: web.Request) -> web.Response:
    """Get the receipt for a payment of any age. The receipt is the same file that a node returns,
    and it can be verified offline.
    """
    return await _respond_with_receipt(
        request, (parse_path_bytes(request, "account", 20), parse_path_bytes(request, "id", 32))
    )


@ROUTES.add(
    "receipt_at",
    "GET /v1/receipts/{place}",
    READERS,
    wire_format=RECEIPT_FILE,
    refusals=LOOKUP_REFUSALS,
    shard=ShardScope.TRANSACTION,
)
async def get_receipt_at_position(request: web.Request) -> web.Response:
    """Get the receipt for the payment at a ledger position."""
    return await _respond_with_receipt(request, parse_cursor(request.match_info["place"]).place)


async def _respond_with_receipt(
    request: web.Request, locator: LedgerPosition | tuple[bytes, bytes]
) -> web.Response:
    receipt, as_of = await read_as_viewer(request, _read_receipt, locator)
    response = web.Response(body=receipt_to_bytes(receipt), content_type="application/json")
    set_freshness_headers(response, as_of)
    return response


def _read_receipt(
    snapshot: ReadSnapshot, viewer: Viewer, locator: LedgerPosition | tuple[bytes, bytes]
) -> Receipt:
    """Return the receipt of a payment, located by its position or by (payer, payment id)."""
    try:
        position = get_payment(snapshot, viewer, locator).place
    except Refused as error:
        if isinstance(locator, LedgerPosition):
            raise
        party_position = find_party_outcome_position(snapshot, viewer, *locator)
        if party_position is None and error.reason is RejectReason.NOT_READY:
            party_position = find_id_in_gaps(snapshot, *locator)  # the viewer may read the payer
        if party_position is None:
            raise
        position = party_position
    return fetch_visible_receipt(snapshot, viewer, position)
