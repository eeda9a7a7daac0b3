"""Reads the books service's event stream and resumes it after a disconnect.

The stream uses server-sent events (WHATWG HTML, section 9.2), with each event's `id:` as the
position. After a lost connection or a restart of either side, it resumes after that position, on
the next instance if there are several. This module does not verify the events.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final

from tallystick.wallet.errors import BadFile, NotAccepted, Unreachable, Untrusted
from tallystick.wallet.history.books_http import NO_BOOKS, NO_BOOKS_HINT
from tallystick.wallet.history.entries import LineAnswer
from tallystick.wallet.history.line_decoder import decode_line
from tallystick.wallet.history.streaming_response import opened
from tallystick.wallet.transport.endpoints import HttpAnswer, Timeouts
from tallystick.wallet.transport.network_file import EndpointEntry
from tallystick.wallet.transport.responses import problem_of, read_json
from tallystick.wallet.transport.tls import Credentials

if TYPE_CHECKING:
    import aiohttp

EVENT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of one event. A typical event with its receipt has a few kilobytes."""
LINE_EVENTS: Final = ("", "message")
"""The event types that carry a history line. Other types are treated as heartbeats."""


class BooksEventStream:
    """One event stream, with failover between instances of the books service."""

    def __init__(
        self, books: Sequence[EndpointEntry], credentials: Credentials, patience: Timeouts
    ) -> None:
        self._books = tuple(books)
        self._credentials = credentials
        self._patience = patience
        self.place: str | None = None
        """The position of the last event that was delivered."""
        self._why = ""

    async def lines(self, path: str, after: str | None) -> AsyncGenerator[LineAnswer]:
        """Yield history lines indefinitely. See `documents`."""
        async with aclosing(self.documents(path, after, LINE_EVENTS)) as documents:
            async for document in documents:
                yield decode_line(document)

    async def documents(
        self, path: str, after: str | None, types: Sequence[str]
    ) -> AsyncGenerator[dict[str, Any]]:
        """Yield the data of the events of these types indefinitely, reconnecting as needed.

        Non-retryable errors from the service are raised. Raises `Unreachable` if no instance
        responds for `unreachable_s`.
        """
        if not self._books:
            raise BadFile(NO_BOOKS, hint=NO_BOOKS_HINT)
        self.place, failures, pause_s = after, 0, self._patience.pause_s
        loop = asyncio.get_running_loop()
        heard_s = loop.time()
        while True:
            entry = self._books[failures % len(self._books)]
            why = self._why = "the server closed the stream"
            try:
                async for document in self._connected(entry, path, types):
                    failures, pause_s, heard_s = 0, self._patience.pause_s, loop.time()
                    if document is not None:
                        yield document
                why = self._why
            except Unreachable as error:
                why = error.message
            except NotAccepted as error:
                if not error.retryable:
                    raise
                why = error.message
            failures += 1
            if loop.time() - heard_s > self._patience.unreachable_s:
                raise Unreachable(f"The books service did not respond: {why}")
            await asyncio.sleep(pause_s)
            pause_s = min(self._patience.pause_s_max, 2 * pause_s)

    async def _connected(
        self, entry: EndpointEntry, path: str, types: Sequence[str] = LINE_EVENTS
    ) -> AsyncIterator[dict[str, Any] | None]:
        """Yield the events' data from one connection, and None for each heartbeat."""
        headers = {"Accept": "text/event-stream"}
        if self.place is not None:
            headers["Last-Event-ID"] = self.place
        async with opened(entry, path, self._credentials, self._patience, headers) as content:
            async for name, data, place in _events(content, entry.name):
                if name == "end":
                    self._why = problem_of(HttpAnswer(entry.name, 503, "", data)).message
                    return
                if data and name in types:
                    answer = HttpAnswer(entry.name, 200, "application/json", data)
                    yield read_json(answer, dict[str, Any])
                else:
                    yield None
                self.place = place or self.place


async def _events(
    content: "aiohttp.StreamReader", node: str
) -> AsyncIterator[tuple[str, bytes, str]]:
    """Parse server-sent events and yield (type, data, id) for each. The id is empty if the event
    has none.
    """
    kind, place, data, size, rest = "", "", list[bytes](), 0, b""
    async for piece in content.iter_any():
        size += len(piece)
        if size > EVENT_BYTES_MAX:
            raise Untrusted(f"{node} sent an event that exceeds the size limit")
        *lines, rest = (rest + piece).split(b"\n")
        for raw in lines:
            name, _, value = raw.rstrip(b"\r").partition(b":")
            value = value.removeprefix(b" ")
            if not raw.rstrip(b"\r"):
                yield kind, b"\n".join(data), place
                kind, place, data, size = "", "", [], len(rest)
            elif name == b"event":
                kind = value.decode("utf-8", "replace")
            elif name == b"id":
                place = value.decode("ascii", "replace")
            elif name == b"data":
                data.append(value)
