"""Route `backup`: streams the certified ledger, as it is at one moment, to an operator who makes a backup of it.

The rows come from a snapshot of the database, a chunk at a time on another thread, as fast as the client reads them;
the node goes on meanwhile. One backup at a time. An answer that ends early lacks its end mark, so it cannot be taken
for a whole backup.
"""

import asyncio
from collections.abc import Generator
from contextlib import suppress

import structlog
from aiohttp import hdrs, web

from tallystick.network.wire.errors import OperationalError, Refused, present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import PARTS
from tallystick.node.maintenance.backup_segments import framed
from tallystick.server import bounds
from tallystick.server.http.content_negotiation import wants_json_alone
from tallystick.server.http.middleware import PRINCIPAL

BACKING_UP: web.AppKey[asyncio.Lock] = web.AppKey("backing_up", asyncio.Lock)

log = structlog.get_logger("tallystick.operations")


async def backup(request: web.Request) -> web.StreamResponse:
    """Send the ledger's rows, and log who asked and how it ended. A client that accepts only JSON gets a summary of
    what a backup made now would hold; HEAD begins no backup either."""
    if wants_json_alone(request.headers):
        now = request.app[PARTS].node.reader
        model = schemas.BackupResponse(
            height=now.height, link=now.link.hex(), state_root=now.state_root.hex()
        )
        return web.Response(text=model.model_dump_json(), content_type="application/json")
    if request.method == hdrs.METH_HEAD:
        return web.Response(content_type="application/octet-stream")
    told = log.bind(operation="backup", principal=request[PRINCIPAL].name)
    lock = request.app[BACKING_UP]
    if lock.locked():
        told.warning("operation", outcome=RejectReason.OVERLOADED.code)
        raise Refused(RejectReason.OVERLOADED, "A backup is under way; one at a time.")
    async with lock:
        rows = present(request.app[PARTS].ledger_rows, "a member without its ledger's rows")
        pieces = framed(rows())
        try:
            response = await _send(request, pieces)
        except OperationalError as error:
            told.warning("operation", outcome="failed", error=str(error))
            raise
        except (ConnectionError, asyncio.CancelledError):
            told.warning("operation", outcome="the client went away")
            raise
        finally:
            with suppress(ValueError):  # a thread still runs it: it ends with the thread
                pieces.close()
    told.warning("operation", outcome="done")
    return response


async def _send(request: web.Request, pieces: Generator[bytes, None, None]) -> web.StreamResponse:
    first = await asyncio.to_thread(next, pieces, None)  # its error is still a problem+json
    response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
    await response.prepare(request)
    piece = first
    while piece is not None:
        try:
            async with asyncio.timeout(bounds.ANSWER_READ_S):
                await response.write(piece)
        except TimeoutError:
            # While this client waits, nobody else gets a backup, and the database must keep rows that were overwritten since.
            if request.transport is not None:
                request.transport.abort()
            raise ConnectionResetError("the client reads no more") from None
        try:
            piece = await asyncio.to_thread(next, pieces, None)
        except OperationalError:
            if request.transport is not None:
                request.transport.abort()  # the client must not see a regular end
            raise
    await response.write_eof()
    return response
