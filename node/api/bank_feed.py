"""Serves each bank its feed on a confidential network: its own outcomes, with this validator's
signature that none is missing (`network.proofs.feed_pages`).
"""

from typing import Final

import msgspec
from aiohttp import web
from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.network.proofs.feed_pages import FEED_VERSION, PAGE_BLOCKS_MAX, SignedFeedSummary
from tallystick.network.wire.errors import bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api.block_feed import wait_for_height
from tallystick.node.api.checkpoints import parse_height
from tallystick.node.api.dependencies import DEPENDENCIES
from tallystick.node.api.route_terms import NEEDED, READERS
from tallystick.node.api.visibility import check_bank_access
from tallystick.node.runtime.scheduler import end_step
from tallystick.server import bounds
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.route import RouteTable

_encode = msgspec.msgpack.Encoder().encode

ROUTES: Final = RouteTable()


@ROUTES.add(
    "feed",
    "GET /v1/feed",
    READERS,
    query={
        "from": f"The height of the first block. {NEEDED}",
        "to": (
            "Return only the signed summary of the blocks up to this height, to co-sign another "
            f"validator's page. The range has at most {PAGE_BLOCKS_MAX} blocks."
        ),
        "bank": "The bank's number. The default is the token's bank.",
        "version": f"The version of the feed. The default is {FEED_VERSION}.",
        "wait_ms": (
            "How long to wait if the block `from`, or `to`, does not exist yet, up to "
            f"{bounds.BLOCK_WAIT_MS_MAX} ms. The default is 0."
        ),
    },
    media_types=("application/octet-stream",),
    refusals=(
        RejectReason.BAD_REQUEST,
        RejectReason.FOREIGN_ACCOUNT,
        RejectReason.BELOW_SNAPSHOT,
        RejectReason.NOT_READY,
    ),
    served_by_observer=False,
)
async def get_feed(request: web.Request) -> web.Response:
    """On a confidential network, get a range of certified blocks with only one bank's transaction
    outcomes. The validator signs the response to attest that none of the bank's outcomes are
    missing. A bank's books service uses this route to follow the ledger.

    The response is a `BlockRangeResponse` that holds a `FeedPage`, or with `to` a
    `SignedFeedSummary`.
    """
    dependencies = request.app[DEPENDENCIES]
    bank = parse_feed_bank(request)
    first_height, last_height = _parse_range(request)
    wait_ms = parse_height("wait_ms", request.query.get("wait_ms", "0"))
    needed_height = last_height or first_height
    await wait_for_height(request.app, needed_height, min(wait_ms, bounds.BLOCK_WAIT_MS_MAX))
    reader = dependencies.node.reader
    if needed_height > reader.height:
        return _build_response(reader.height, None)
    builder = reader.create_feed_builder(bank, first_height, last_height)
    while not builder.add_cached_blocks():
        builder.add_stored_blocks()
        await end_step()
    summary = builder.summarize()
    statement = summary.build_statement(
        dependencies.network.chain, dependencies.network.genesis.lane
    )
    signer = require_present(dependencies.read_signer, "a validator has no read signer")
    cosignature = signer.sign_statement(statement)
    if last_height is not None:
        return _build_response(reader.height, SignedFeedSummary(summary, cosignature))
    page = replace(builder.build_page(), cosignatures=(cosignature,))
    return _build_response(reader.height, page)


def parse_feed_bank(request: web.Request) -> int:
    """Return the bank whose feed is requested. Raises `Refused` unless the caller may have it."""
    if not request.app[DEPENDENCIES].confidential:
        raise bad_request_error(
            "This validator serves no feeds. Its operator must set confidential = true."
        )
    principal, text = request[PRINCIPAL], request.query.get("bank")
    bank = principal.participant if text is None else parse_height("bank", text)
    if bank is None or bank >= 2**32:
        raise bad_request_error("The parameter `bank` must be a bank's number.")
    check_bank_access(principal, bank)
    return bank


def _parse_range(request: web.Request) -> tuple[int, int | None]:
    query = request.query
    if query.get("version", str(FEED_VERSION)) != str(FEED_VERSION):
        raise bad_request_error(f"This release serves only version {FEED_VERSION} of the feed.")
    first_height = parse_height("from", query.get("from", ""))
    last_height = parse_height("to", query["to"]) if "to" in query else None
    block_count = 1 if last_height is None else last_height - first_height + 1
    if first_height == 0 or not 1 <= block_count <= PAGE_BLOCKS_MAX:
        raise bad_request_error(
            "The parameter `from` must be at least 1, and `to` must end a range of 1 to "
            f"{PAGE_BLOCKS_MAX} blocks."
        )
    return first_height, last_height


def _build_response(height: int, content: object) -> web.Response:
    return web.Response(body=_encode((height, content)), content_type="application/octet-stream")
