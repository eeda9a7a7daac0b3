"""The HTTP side of a call to one node: its session, the whole answer, whose it is, what its headers say, and why there is none.

Behind a balancer only the key that the connection was opened with says whose an answer is. Not here: which node is asked (`transport.endpoints`).
"""

import errno
import os
import ssl
from typing import TYPE_CHECKING, Any, Self

import aiohttp

from tallystick.wallet.transport.tls import Pinned

if TYPE_CHECKING:
    from aiohttp.connector import Connection


class Answered(aiohttp.ClientResponse):
    """A response that keeps the hash of the TLS key of whoever sent it."""

    key_hash = b""

    async def start(self, connection: "Connection") -> Self:
        """Reads the head. The connection is asked first: it goes back to its pool with the last byte of the body."""
        transport = connection.transport
        pinned = None if transport is None else transport.get_extra_info("ssl_object")
        if isinstance(pinned, Pinned):
            self.key_hash = pinned.key_hash
        await super().start(connection)
        return self


def open_session() -> aiohttp.ClientSession:
    """A session for one pinned key: no cookies, and no proxies or passwords from the environment."""
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, enable_cleanup_closed=True),
        headers={"Accept": "application/json, application/problem+json"},
        cookie_jar=aiohttp.DummyCookieJar(),
        trust_env=False,
        response_class=Answered,
    )


async def body_of(response: aiohttp.ClientResponse, bytes_max: int) -> bytes | None:
    """The whole body; None if it is longer than `bytes_max`."""
    parts: list[bytes] = []
    size = 0
    async for part in response.content.iter_chunked(64 * 1024):
        size += len(part)
        if size > bytes_max:
            return None
        parts.append(part)
    return b"".join(parts)


def key_of(response: aiohttp.ClientResponse) -> bytes:
    """The hash of the key; empty if it is not known."""
    return response.key_hash if isinstance(response, Answered) else b""


def silence_of(error: BaseException) -> str:
    """In a few words, why a call got no answer."""
    cause: Any = getattr(error, "os_error", None) or error
    if isinstance(cause, ssl.SSLError):  # its own text is a tuple if it was raised without a number
        return str(cause.args[-1]) if cause.args else type(cause).__name__
    if isinstance(cause, OSError) and cause.errno is not None and cause.errno in errno.errorcode:
        return os.strerror(cause.errno).lower()
    if isinstance(cause, TimeoutError):
        return "no answer in time"
    return str(cause) or type(error).__name__


def count_in(header: str | None) -> int | None:
    """The positive number in a header; None if it is absent or malformed."""
    if header is None or not header.isascii() or not header.isdigit() or len(header) > 9:
        return None
    return int(header) or None


def seconds_in(header: str | None) -> float | None:
    """Retry-After in seconds, at most a minute; None if it is absent, a date or malformed."""
    if header is None or not header.isascii() or not header.isdigit() or len(header) > 6:
        return None
    return min(60.0, float(header))
