"""Serves final blocks, exactly as stored, to clients that follow the ledger, such as the indexer
(the books service).

A client that is up to date can long-poll for the next block. Each block range is read as one
throttled task (`cpu_throttle`); `node.core.sync.block_ranges` determines its contents.
"""

import asyncio
from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api.checkpoints import height_of
from tallystick.node.api.dependencies import PARTS, TURNS
from tallystick.server import bounds

WAITING: web.AppKey[set[asyncio.Timeout]] = web.AppKey("waiting", set)
"""Timeouts of the current long polls, so that shutdown can end them."""

_CONTENT_TYPE: Final = "application/octet-stream"


async def blocks(request: web.Request) -> web.Response:
    """Respond with a range of blocks starting at `from`, waiting up to `wait_ms` for the first
    one.
    """
    first = height_of("from", request.query.get("from", ""))
    wait_ms = height_of("wait_ms", request.query.get("wait_ms", "0"))
    if first == 0:
        raise Refused(
            RejectReason.BAD_REQUEST,
            "The parameter `from` must be at least 1, the height of the first block.",
        )
    await _wait_for(request.app, first, min(wait_ms, bounds.BLOCK_WAIT_MS_MAX))
    async with request.app[TURNS].turn():
        body = request.app[PARTS].node.reader.run(first)
    return web.Response(body=body, content_type=_CONTENT_TYPE)


async def incoming_findings(request: web.Request) -> web.Response:
    """Respond with the findings on incoming payments of block `height` and of earlier blocks."""
    height = height_of("height", request.query.get("height", ""))
    after = height_of("after", request.query.get("after", "0"))
    async with request.app[TURNS].turn():
        body = request.app[PARTS].node.reader.incoming_batches(height, after)
    return web.Response(body=body, content_type=_CONTENT_TYPE)


async def _wait_for(app: web.Application, height: int, wait_ms: int) -> None:
    """Wait until the block at `height` exists, `wait_ms` has passed, or the server stops."""
    parts, waiting = app[PARTS], app[WAITING]
    if parts.arrivals is None or wait_ms == 0 or parts.node.reader.height >= height:
        return
    end = asyncio.timeout(wait_ms / 1_000)
    waiting.add(end)
    try:
        async with end:
            while parts.node.reader.height < height:
                await parts.arrivals.next()
    except TimeoutError:
        pass
    finally:
        waiting.discard(end)


async def end_waits(app: web.Application) -> None:
    """End all long polls at shutdown, so that their clients get a response immediately."""
    for end in app[WAITING]:
        if not end.expired():
            end.reschedule(0)
