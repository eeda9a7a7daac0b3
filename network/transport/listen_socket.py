"""Opens TLS server sockets. The host `::` always means all IPv4 and IPv6 addresses."""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from ssl import SSLContext


async def listen(
    protocol: Callable[[], asyncio.Protocol],
    host: str,
    port: int,
    context: SSLContext,
    handshake_seconds_max: float,
    backlog: int = 100,
) -> asyncio.Server:
    """Start a TLS server on the running event loop.

    If `port` is 0, the operating system chooses one. `backlog` is the number of connections that
    may wait to be accepted. Beyond it, the kernel delays or resets them. Raises `OSError` if the
    address cannot be bound.
    """
    create_server = partial(
        asyncio.get_running_loop().create_server,
        protocol,
        ssl=context,
        ssl_handshake_timeout=handshake_seconds_max,
        backlog=backlog,
    )
    if host != "::":
        return await create_server(host, port)
    dual_stack_socket = socket.create_server(
        (host, port), family=socket.AF_INET6, dualstack_ipv6=True
    )
    return await create_server(sock=dual_stack_socket)
