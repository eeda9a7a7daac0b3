"""Opens TLS server sockets. The host `::` always means all IPv4 and IPv6 addresses."""

import asyncio
import socket
from collections.abc import Callable
from ssl import SSLContext


async def listen(
    protocol: Callable[[], asyncio.Protocol],
    host: str,
    port: int,
    context: SSLContext,
    handshake_seconds_max: float,
) -> asyncio.Server:
    """Start a TLS server on the running event loop.

    If `port` is 0, the operating system chooses one. Raises `OSError` if the address cannot be
    bound.
    """
    loop = asyncio.get_running_loop()
    if host != "::":
        return await loop.create_server(
            protocol, host, port, ssl=context, ssl_handshake_timeout=handshake_seconds_max
        )
    dual_stack_socket = socket.create_server(
        (host, port), family=socket.AF_INET6, dualstack_ipv6=True
    )
    return await loop.create_server(
        protocol, sock=dual_stack_socket, ssl=context, ssl_handshake_timeout=handshake_seconds_max
    )
