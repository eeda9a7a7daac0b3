"""Route `blocks`: sends final blocks as they are stored, to the books and other programs that keep a ledger's history.

A client that has all blocks waits here for the next one. Decided here: how long a client may wait. A run of blocks
is read in one piece, in its turn (`cpu_throttle`); the core decides what is in it (`node.core.sync.block_ranges`).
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
"""The time-outs of all requests that wait now, so that they can be ended."""

_CONTENT_TYPE: Final = "application/octet-stream"


async def blocks(request: web.Request) -> web.Response:
    """Route `blocks`: the run of blocks from a height on, after waiting for it if the client asks for that."""
    first = height_of("from", request.query.get("from", ""))
    wait_ms = height_of("wait_ms", request.query.get("wait_ms", "0"))
    if first == 0:
        raise Refused(RejectReason.BAD_REQUEST, "The first block has height 1.")
    await _wait_for(request.app, first, min(wait_ms, bounds.BLOCK_WAIT_MS_MAX))
    async with request.app[TURNS].turn():
        body = request.app[PARTS].node.reader.run(first)
    return web.Response(body=body, content_type=_CONTENT_TYPE)


async def _wait_for(app: web.Application, height: int, wait_ms: int) -> None:
    """Return once there is a block of this height, the time is over, or the server stops."""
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
    """End all waits, because the server stops: these clients get their answers now."""
    for end in app[WAITING]:
        if not end.expired():
            end.reschedule(0)
