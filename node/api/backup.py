"""Streams a point-in-time backup of the certified ledger to an operator.

Rows are read from a database snapshot in a worker thread, at the client's pace, while the node
keeps running. Only one backup runs at a time. A truncated response lacks the end marker, so it
cannot be mistaken for a complete backup.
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
from tallystick.server.http.content_negotiation import accepts_only_json
from tallystick.server.http.middleware import PRINCIPAL

BACKING_UP: web.AppKey[asyncio.Lock] = web.AppKey("backing_up", asyncio.Lock)

log = structlog.get_logger("tallystick.operations")


async def backup(request: web.Request) -> web.StreamResponse:
    """Stream a ledger backup, and log the requester and the outcome.

    A client that accepts only JSON gets a summary of the current ledger state instead. HEAD does
    not start a backup.
    """
    if accepts_only_json(request.headers):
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
        raise Refused(
            RejectReason.OVERLOADED,
            "Another backup is in progress. Try again when it has finished.",
        )
    async with lock:
        rows = present(
            request.app[PARTS].ledger_rows, "the validator has no source of ledger rows for backups"
        )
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
            with suppress(ValueError):  # still running in a thread, and ends with it
                pieces.close()
    told.warning("operation", outcome="done")
    return response


async def _send(request: web.Request, pieces: Generator[bytes, None, None]) -> web.StreamResponse:
    # an error here can still be sent as problem+json
    first = await asyncio.to_thread(next, pieces, None)
    response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
    await response.prepare(request)
    piece = first
    while piece is not None:
        try:
            async with asyncio.timeout(bounds.ANSWER_READ_S):
                await response.write(piece)
        except TimeoutError:
            # A stalled client blocks other backups and forces the database to retain overwritten
            # rows.
            if request.transport is not None:
                request.transport.abort()
            raise ConnectionResetError("the client stopped reading the backup") from None
        try:
            piece = await asyncio.to_thread(next, pieces, None)
        except OperationalError:
            if request.transport is not None:
                request.transport.abort()  # the response must not look complete
            raise
    await response.write_eof()
    return response
