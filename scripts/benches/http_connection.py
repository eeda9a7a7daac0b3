"""An HTTP client connection that writes raw bytes, to use little of the CPUs that it shares with
the server.
"""

import asyncio
from typing import Any


class HttpConnection(asyncio.Protocol):
    """An HTTP connection with one request in flight at a time."""

    def __init__(self) -> None:
        self._buffer = b""
        self._response = asyncio.Future[tuple[int, bytes]]()
        self._response.cancel()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def send(self, request: bytes) -> asyncio.Future[tuple[int, bytes]]:
        """Send a request, and return the future status and body of its response."""
        self._buffer, self._response = b"", asyncio.Future()
        self.transport.write(request)
        return self._response

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, separator, body = self._buffer.partition(b"\r\n\r\n")
        if separator and not self._response.done():
            length = head.lower().partition(b"content-length: ")[2].partition(b"\r")[0]
            if len(body) >= int(length) if length else body.endswith(b"0\r\n\r\n"):
                self._response.set_result((int(head.split(b" ", 2)[1]), body))

    def connection_lost(self, error: Exception | None) -> None:
        if not self._response.done():
            self._response.set_exception(ConnectionError("the server closed the connection"))
