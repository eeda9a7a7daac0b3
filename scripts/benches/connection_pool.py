"""A minimal HTTPS client for the load generator: keep-alive connections that only submit
transactions.

The generator shares the machine with the nodes. A general HTTP client costs about as much CPU per
request as a node spends on the payment, and the benchmark would measure the client. This one sends
a prepared request head, and reads only the status, the length and the result rows of a response.
"""

import asyncio
import re
import ssl
from collections.abc import Sequence
from typing import cast
from urllib.parse import urlsplit

import msgspec

from localnet.bulk_client import FINAL, Reply, TransactionStatus
from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from tallystick.wallet.transport.tls import Credentials, create_pinned_tls_context

CONNECTING_MAX = 16
"""Concurrent TLS handshakes. A busy node resets those that take longer than its timeout."""
RESPONSE_TIMEOUT_S = 70.0
"""Time limit for a response, which exceeds the longest wait that a submission may request."""

_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[tuple[TransactionStatus, ...], tuple[bytes, ...]]).decode


class _Connection(asyncio.Protocol):
    """One keep-alive connection with at most one request in flight."""

    def __init__(self) -> None:
        self.is_open = False
        self.sent_s = 0.0
        self.response: asyncio.Future[tuple[int, bytes]] | None = None
        """The status and body of the request in flight, or None if the connection is idle."""
        self._loop = asyncio.get_running_loop()
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport, self.is_open = cast(asyncio.Transport, transport), True

    def send(self, request: bytes) -> asyncio.Future[tuple[int, bytes]]:
        self.response, self.sent_s = self._loop.create_future(), self._loop.time()
        self.transport.write(request)
        return self.response

    def data_received(self, data: bytes) -> None:
        received = self._received = self._received + data
        head_end = received.find(b"\r\n\r\n")
        if head_end < 0 or self.response is None:
            return
        length = _CONTENT_LENGTH.search(received, 0, head_end)
        if length is None:
            self.transport.abort()  # a node always sends the length
        elif len(received) >= head_end + 4 + int(length[1]):
            response, self.response, self._received = self.response, None, b""
            if not response.done():
                response.set_result((int(received[9:12]), received[head_end + 4 :]))

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_open = False
        if self.response is not None and not self.response.done():
            self.response.set_exception(ConnectionResetError("the connection was closed"))


class ConnectionPool:
    """Connections to one node's binary submission endpoint. It opens one per concurrent request."""

    def __init__(self, url: str, context: ssl.SSLContext, token: str) -> None:
        self._url = urlsplit(url)
        self._context = context
        self._request_head = (
            f"POST /v1/transactions HTTP/1.1\r\nHost: {self._url.netloc}\r\n"
            f"Authorization: Bearer {token}\r\nContent-Type: application/msgpack\r\n"
            "Content-Length: "
        ).encode()
        self._connections: list[_Connection] = []
        self._idle: list[_Connection] = []
        self._connecting = asyncio.Semaphore(CONNECTING_MAX)
        self._watchdog: asyncio.TimerHandle | None = None

    @classmethod
    def for_node(cls, network: LocalNetwork, name: str, principal: str) -> "ConnectionPool":
        entry = network.entry(name)
        pin = bytes.fromhex(str(entry["tls_key_hash"]).removeprefix("0x"))
        return cls(
            str(entry["url"]),
            create_pinned_tls_context(pin, Credentials()),
            network.token(principal),
        )

    async def submit(
        self, raws: Sequence[bytes], wait: int = FINAL, timeout_ms: int = 10_000
    ) -> Reply:
        """Submit one batch, like `NodeClient.submit`. Raises `OSError` if the connection fails."""
        while self._idle and not self._idle[-1].is_open:
            self._idle.pop()
        connection = self._idle.pop() if self._idle else await self._connect()
        body = _encode((wait, timeout_ms, raws))
        status, content = await connection.send(
            b"%b%d\r\n\r\n%b" % (self._request_head, len(body), body)
        )
        self._idle.append(connection)
        if status in (429, 503):
            return Reply((), (), status)
        if status != 200:
            detail = content[:300].decode(errors="replace")
            raise ScriptError(f"{self._url.geturl()} returned HTTP {status}: {detail}")
        return Reply(*_decode(content))

    async def open(self, count: int) -> None:
        """Open connections until there are `count`, so that no measurement includes handshakes."""
        missing = count - sum(candidate.is_open for candidate in self._idle)
        self._idle += await asyncio.gather(*[self._connect() for _ in range(missing)])

    def close(self) -> None:
        if self._watchdog is not None:
            self._watchdog.cancel()
        for connection in self._connections:
            connection.transport.abort()

    async def _connect(self) -> _Connection:
        async with self._connecting:
            _, connection = await asyncio.get_running_loop().create_connection(
                _Connection, self._url.hostname or "", self._url.port or 443, ssl=self._context
            )
        self._connections.append(connection)
        if self._watchdog is None:
            self._close_stalled_connections()
        return connection

    def _close_stalled_connections(self) -> None:
        """Close connections whose response is overdue. One timer serves the whole pool."""
        loop = asyncio.get_running_loop()
        self._connections = [candidate for candidate in self._connections if candidate.is_open]
        for connection in self._connections:
            if (
                connection.response is not None
                and loop.time() > connection.sent_s + RESPONSE_TIMEOUT_S
            ):
                connection.transport.abort()
        self._watchdog = loop.call_later(RESPONSE_TIMEOUT_S / 10, self._close_stalled_connections)
