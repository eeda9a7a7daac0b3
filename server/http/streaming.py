"""Sends a response of any length as fast as the client reads it."""

import asyncio
from collections.abc import AsyncIterator
from typing import TypeAlias

from aiohttp import web

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.server import bounds

Chunks: TypeAlias = AsyncIterator[str] | AsyncIterator[bytes]


async def stream_chunks(request: web.Request, response: web.StreamResponse, chunks: Chunks) -> None:
    """Stream the chunks to the client, writing each one when the previous one has nearly
    drained.
    """
    await response.prepare(request)
    try:
        async for chunk in chunks:
            async with asyncio.timeout(bounds.ANSWER_READ_S):
                await response.write(chunk.encode() if isinstance(chunk, str) else chunk)
        await response.write_eof()
    except (TimeoutError, OSError, OperationalError, Refused) as error:
        if request.transport is not None:
            request.transport.abort()  # the client must not mistake this for a complete file
        raise ConnectionResetError(f"export interrupted: {error}") from None
