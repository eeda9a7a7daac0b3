"""Streams a point-in-time backup of the certified ledger to an operator.

Rows are read from a database snapshot in a worker thread, at the client's pace, while the node
keeps running. Only one backup runs at a time. A truncated response lacks the end marker, so it
cannot be mistaken for a complete backup.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from typing import Final

import structlog
from aiohttp import hdrs, web

from tallystick.common.errors import OperationalError, require_present
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import DEPENDENCIES
from tallystick.node.api.route_terms import BYTES_OR_JSON, OPERATORS
from tallystick.node.maintenance.backup_segments import encode_backup_stream
from tallystick.server import bounds
from tallystick.server.http.content_negotiation import accepts_only_json
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.route import RouteTable, model_response

BACKUP_LOCK: web.AppKey[asyncio.Lock] = web.AppKey("backing_up", asyncio.Lock)

log = structlog.get_logger("tallystick.operations")

ROUTES: Final = RouteTable()


@ROUTES.add(
    "backup",
    "GET /v1/operations/backup",
    OPERATORS,
    response=schemas.BackupResponse,
    media_types=BYTES_OR_JSON,
    refusals=(RejectReason.OVERLOADED, RejectReason.NOT_READY),
    served_by_observer=False,
)
async def download_backup(request: web.Request) -> web.StreamResponse:
    """Stream a point-in-time backup of the certified ledger, in the framed format that `tallystick
    ledger backup` reads.

    A client that accepts only JSON gets a summary of the current ledger state instead. HEAD does
    not start a backup.
    """
    if accepts_only_json(request.headers):
        reader = request.app[DEPENDENCIES].node.reader
        model = schemas.BackupResponse(
            height=reader.height, link=reader.link.hex(), state_root=reader.state_root.hex()
        )
        return model_response(model)
    if request.method == hdrs.METH_HEAD:
        return web.Response(content_type="application/octet-stream")
    operation_log = log.bind(operation="backup", principal=request[PRINCIPAL].name)
    lock = request.app[BACKUP_LOCK]
    if lock.locked():
        operation_log.warning("operation", outcome=RejectReason.OVERLOADED.code)
        raise Refused(
            RejectReason.OVERLOADED,
            "Another backup is in progress. Try again when it has finished.",
        )
    async with lock:
        read_rows = require_present(
            request.app[DEPENDENCIES].ledger_rows,
            "the validator has no source of ledger rows for backups",
        )
        chunks = encode_backup_stream(read_rows())
        try:
            response = await stream_chunks(request, chunks, asyncio.to_thread)
        except OperationalError as error:
            operation_log.warning("operation", outcome="failed", error=str(error))
            raise
        except (ConnectionError, asyncio.CancelledError):
            operation_log.warning("operation", outcome="the client went away")
            raise
        finally:
            with suppress(ValueError):  # still running in a thread, and ends with it
                chunks.close()
    operation_log.warning("operation", outcome="done")
    return response


async def stream_chunks(
    request: web.Request,
    chunks: Generator[bytes, None, None],
    run_in_thread: Callable[[Callable[[], bytes | None]], Awaitable[bytes | None]],
) -> web.StreamResponse:
    """Stream a generator's chunks to the client, producing each one in a thread."""
    # Read the first chunk before the headers, while an error can still be sent as problem+json.
    chunk = await run_in_thread(lambda: next(chunks, None))
    response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
    await response.prepare(request)
    while chunk is not None:
        try:
            async with asyncio.timeout(bounds.ANSWER_READ_S):
                await response.write(chunk)
        except TimeoutError:
            # A stalled client blocks other backups and forces the database to retain overwritten
            # rows.
            if request.transport is not None:
                request.transport.abort()
            raise ConnectionResetError("the client stopped reading the response") from None
        try:
            chunk = await run_in_thread(lambda: next(chunks, None))
        except OperationalError:
            if request.transport is not None:
                request.transport.abort()  # the response must not look complete
            raise
    await response.write_eof()
    return response
