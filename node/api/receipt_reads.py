"""Reads receipts, immediately from recent blocks and in turns from older ones.

Only recent blocks have their Merkle trees cached (`node.core.sync.ledger_reader`). Rebuilding them
takes up to 10 ms, and one request can ask for receipts from 2,000 blocks.
"""

from collections.abc import Sequence

from aiohttp import web
from msgspec.structs import replace

from tallystick.network.proofs.receipts import BUNDLE, Bundle2, Receipt
from tallystick.node.api.ports import Ledger
from tallystick.node.api.scheduling import call_in_turn
from tallystick.server.http.middleware import PRINCIPAL


async def read_receipt(request: web.Request, reader: Ledger, height: int, index: int) -> Receipt:
    """Return the receipt at `height` and `index`."""
    if reader.is_block_cached(height):
        return reader.receipt(height, index)
    return await call_in_turn(request, lambda: reader.receipt(height, index))


async def read_receipt_bundle(
    request: web.Request, reader: Ledger, height: int, indexes: Sequence[int]
) -> bytes:
    """Return the encoded receipts of transactions in one block. A customer gets no AML findings."""
    if reader.is_block_cached(height):
        encoded_bundle = reader.build_bundle(height, indexes)
    else:
        encoded_bundle = await call_in_turn(request, lambda: reader.build_bundle(height, indexes))
    if not request[PRINCIPAL].is_customer:
        return encoded_bundle
    bundle = BUNDLE.decode_trusted(encoded_bundle)
    if isinstance(bundle, Bundle2):
        items = tuple(replace(item, findings=None) for item in bundle.items)
        return BUNDLE.encode(replace(bundle, items=items))
    return encoded_bundle
