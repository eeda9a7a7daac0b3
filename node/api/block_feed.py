"""Serves final blocks, exactly as stored, to clients that follow the ledger, such as the indexer
(the books service).

A client that is up to date can long-poll for the next block. Each block range is read in one
turn of the scheduler; `node.core.sync.block_ranges` determines its contents.
"""

import asyncio
from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api.checkpoints import parse_height
from tallystick.node.api.dependencies import DEPENDENCIES
from tallystick.node.api.route_terms import BLOCK_READERS, NEEDED
from tallystick.server import bounds
from tallystick.server.http.route import RouteTable

LONG_POLLS: web.AppKey[set[asyncio.Timeout]] = web.AppKey("waiting", set)
"""Timeouts of the current long polls, so that shutdown can end them."""

_CONTENT_TYPE: Final = "application/octet-stream"

ROUTES: Final = RouteTable(media_types=(_CONTENT_TYPE,))


@ROUTES.add(
    "blocks",
    "GET /v1/blocks",
    BLOCK_READERS,
    query={
        "from": f"The height of the first block. {NEEDED}",
        "wait_ms": (
            "How long to wait if that block does not exist yet, up to "
            f"{bounds.BLOCK_WAIT_MS_MAX} ms. The default is 0."
        ),
    },
    refusals=(RejectReason.BAD_REQUEST, RejectReason.BELOW_SNAPSHOT),
)
async def get_blocks(request: web.Request) -> web.Response:
    """Get a range of certified blocks with their transactions and outcomes, in storage format. The
    books service uses this route to follow the ledger.
    """
    first_height = parse_height("from", request.query.get("from", ""))
    wait_ms = parse_height("wait_ms", request.query.get("wait_ms", "0"))
    if first_height == 0:
        raise bad_request_error(
            "The parameter `from` must be at least 1, the height of the first block."
        )
    await wait_for_height(request.app, first_height, min(wait_ms, bounds.BLOCK_WAIT_MS_MAX))
    body = request.app[DEPENDENCIES].node.reader.run(first_height)
    return web.Response(body=body, content_type=_CONTENT_TYPE)


@ROUTES.add(
    "incoming_findings",
    "GET /v1/incoming-findings",
    BLOCK_READERS,
    query={
        "height": f"The height of a block that has findings. {NEEDED}",
        "after": "Return only blocks above this height. The default is 0.",
    },
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND),
)
async def get_incoming_findings(request: web.Request) -> web.Response:
    """Get the AML findings on incoming payments up to a given block, newest first, in storage
    format. The state record `incoming-findings` identifies the latest block with findings.
    """
    height = parse_height("height", request.query.get("height", ""))
    after = parse_height("after", request.query.get("after", "0"))
    body = request.app[DEPENDENCIES].node.reader.incoming_batches(height, after)
    return web.Response(body=body, content_type=_CONTENT_TYPE)


async def wait_for_height(app: web.Application, height: int, wait_ms: int) -> None:
    """Wait until the block at `height` exists, `wait_ms` has passed, or the server stops."""
    dependencies = app[DEPENDENCIES]
    long_polls = app[LONG_POLLS]
    if dependencies.arrivals is None or wait_ms == 0 or dependencies.node.reader.height >= height:
        return
    timeout = asyncio.timeout(wait_ms / 1_000)
    long_polls.add(timeout)
    try:
        async with timeout:
            while dependencies.node.reader.height < height:
                await dependencies.arrivals.next()
    except TimeoutError:
        pass
    finally:
        long_polls.discard(timeout)


async def end_long_polls(app: web.Application) -> None:
    """End all long polls at shutdown, so that their clients get a response immediately."""
    for timeout in app[LONG_POLLS]:
        if not timeout.expired():
            timeout.reschedule(0)
