"""Exchanges one message with a node over its peer port, outside the main connection.

A node that its peers do not know yet, such as a spare, sends its message without a client
certificate. Such a message must authenticate itself.
"""

import logging
import ssl
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeAlias

from aiohttp import ClientError, ClientSession, ClientTimeout, web
from aiohttp.http_exceptions import HttpProcessingError

from tallystick.common.address import HostPort
from tallystick.network.transport.dialer import SLOW_DIAL_SECONDS_MAX
from tallystick.network.wire.ids import NodeId

MessageHandler: TypeAlias = Callable[[bytes, NodeId | None], Awaitable[bytes]]
"""Takes a message and its sender, which is None unless it is a peer, and returns the response."""

MESSAGE_ROUTE: Final = "/message/{name}"
DESCRIPTORS_MESSAGE: Final = "descriptors"
MESSAGE_BYTES_MAX: Final = 1024 * 1024
ANONYMOUS_BYTES_MAX: Final = 32 * 1024

PROTOCOL_LOG: Final = logging.getLogger("tallystick.peers.protocol")
"""aiohttp's logger, without the stack traces by which a malformed request could fill the disk."""
PROTOCOL_LOG.addFilter(
    lambda record: (
        not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError | OSError))
    )
)


async def serve_message(
    handlers: Mapping[str, MessageHandler],
    identify: Callable[[web.Request], NodeId | None],
    request: web.Request,
) -> web.Response:
    """Pass a message to its handler. An anonymous connection carries only one."""
    sender = identify(request)
    bytes_max = ANONYMOUS_BYTES_MAX if sender is None else MESSAGE_BYTES_MAX
    handler = handlers.get(request.match_info["name"])
    if handler is None or not 0 < (request.content_length or 0) <= bytes_max:
        raise web.HTTPBadRequest(text="the message is unknown, empty or too large")
    response = web.Response(body=await handler(await request.read(), sender))
    if sender is None:
        response.force_close()
    return response


async def post_message(
    context: ssl.SSLContext, host: str, port: int, name: str, body: bytes
) -> bytes | None:
    """Send a message to a peer port, and return the response, or None if none arrives in time."""
    async with ClientSession(auto_decompress=False) as session:
        return await post_in_session(session, context, host, port, name, body)


async def post_in_session(
    session: ClientSession, context: ssl.SSLContext, host: str, port: int, name: str, body: bytes
) -> bytes | None:
    """Like `post_message`, over a connection that `session` keeps open for further messages."""
    url = f"https://{HostPort(host, port)}{MESSAGE_ROUTE.format(name=name)}"
    timeout = ClientTimeout(total=SLOW_DIAL_SECONDS_MAX)
    try:
        async with session.post(
            url, data=body, ssl=context, allow_redirects=False, timeout=timeout
        ) as response:
            length = response.content_length
            if response.status != 200 or length is None or length > MESSAGE_BYTES_MAX:
                return None
            return await response.read()
    except (ClientError, OSError, ValueError):
        return None
