"""Low-level HTTP helpers for node requests: sessions, size-limited bodies, header parsing and error
descriptions.

Behind a load balancer, only the connection's TLS key identifies the node that responded.
`Endpoints` selects the node.
"""

import errno
import os
import ssl
from typing import TYPE_CHECKING, Any, Self

import aiohttp

from tallystick.network.wire.client_level import LEVEL_HEADERS
from tallystick.wallet.transport.tls import PinnedConnection

if TYPE_CHECKING:
    from aiohttp.connector import Connection


class PinnedResponse(aiohttp.ClientResponse):
    """An aiohttp response that records the hash of the server's TLS key."""

    key_hash = b""

    async def start(self, connection: "Connection") -> Self:
        """Record the server's key hash, then read the response headers.

        The key must be read first, because the connection returns to the pool after the last byte
        of the body.
        """
        transport = connection.transport
        pinned = None if transport is None else transport.get_extra_info("ssl_object")
        if isinstance(pinned, PinnedConnection):
            self.key_hash = pinned.key_hash
        await super().start(connection)
        return self


def open_session() -> aiohttp.ClientSession:
    """Open an HTTP session that ignores cookies, and proxies or credentials from the
    environment.
    """
    return aiohttp.ClientSession(
        # asyncio ends a stalled TLS shutdown itself. `enable_cleanup_closed` would warn on newer
        # Python versions, and on older ones fail to abort a connection that was closed twice.
        connector=aiohttp.TCPConnector(limit=0),
        headers={"Accept": "application/json, application/problem+json", **LEVEL_HEADERS},
        cookie_jar=aiohttp.DummyCookieJar(),
        trust_env=False,
        response_class=PinnedResponse,
    )


async def read_limited_body(response: aiohttp.ClientResponse, bytes_max: int) -> bytes | None:
    """Read the whole response body. Return None if it exceeds `bytes_max`."""
    parts: list[bytes] = []
    size = 0
    async for part in response.content.iter_chunked(64 * 1024):
        size += len(part)
        if size > bytes_max:
            return None
        parts.append(part)
    return b"".join(parts)


def get_tls_key_hash(response: aiohttp.ClientResponse) -> bytes:
    """Return the hash of the server's TLS key, or empty bytes if it is unknown."""
    return response.key_hash if isinstance(response, PinnedResponse) else b""


def describe_connection_error(error: BaseException) -> str:
    """Return a short description of why a request got no response."""
    cause: Any = getattr(error, "os_error", None) or error
    if isinstance(cause, ssl.SSLError):  # Without an errno, str() of this error is a tuple.
        return str(cause.args[-1]) if cause.args else type(cause).__name__
    if isinstance(cause, OSError) and cause.errno is not None and cause.errno in errno.errorcode:
        return os.strerror(cause.errno).lower()
    if isinstance(cause, TimeoutError):
        return "request timed out"
    return str(cause) or type(error).__name__


def parse_count_header(header: str | None) -> int | None:
    """Parse a header as a positive integer. Return None if it is absent or malformed."""
    if header is None or not header.isascii() or not header.isdigit() or len(header) > 9:
        return None
    return int(header) or None


def parse_retry_after(header: str | None) -> float | None:
    """Parse Retry-After as seconds, capped at 60. Return None if it is absent, a date or
    malformed.
    """
    if header is None or not header.isascii() or not header.isdigit() or len(header) > 6:
        return None
    return min(60.0, float(header))
