"""Streams of payments as server-sent events (WHATWG HTML, section 9.2), of one account or of all that the client may see.

Each subscriber goes through the database page by page, at the speed at which he reads: one who does not read costs a small buffer.
His position is the `id:` of each event, told at once and while nothing happens, so that a reconnect never begins at "now". Whoever comes back
from a server that is ahead of this one waits here until it has caught up: an EventSource gives up for good at any answer but 200.
Not here: when there is something new (`block_waiters`), what an event is (`events`, `serializers`).
"""

import asyncio
import socket
import time
from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

import structlog
from aiohttp import hdrs, web

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.error_responses import problem_of
from tallystick.server.http.middleware import PRINCIPAL, admitted_still
from tallystick.server.http.parameters import path_bytes
from tallystick.server.ratelimit.quotas import Room
from tallystick.services.books.api import bounds
from tallystick.services.books.api.block_waiters import AWAY_S, Waiter, Watch
from tallystick.services.books.api.dependencies import BOOKS, unknown_while_behind
from tallystick.services.books.api.events import Followed, Told, events_after, told
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    min_height,
    place_of_stream,
    query_of,
)
from tallystick.services.books.api.viewer_scopes import viewer_of
from tallystick.services.books.cursor import INDEX_MAX, Place
from tallystick.services.books.read_snapshot import Look

LAST_EVENT_ID: Final = "Last-Event-ID"
KIND: Final = "text/event-stream"
_RETRY: Final = b"retry: 1000\n"
"""Milliseconds before a browser connects again."""

_PIECE_BYTES: Final = 16 * 1024
"""Written at once: a page of events would go into memory whole."""

_EXPIRED_S: Final = 0.05
"""Clocks may differ by a little about the moment at which a token ends."""

log = structlog.get_logger("tallystick.books")


class Streams:
    """All subscribers of one server."""

    def __init__(self, watch: Watch, quiet_s: float = bounds.STREAM_QUIET_S) -> None:
        self.watch = watch
        self.quiet_s = quiet_s
        self.room = Room(
            bounds.STREAMS_PER_PRINCIPAL_MAX,
            bounds.STREAMS_MAX,
            "streams are open",
            "Close one, or follow several accounts in one.",
        )
        self.open: set[Waiter] = set()
        self.closing = False
        self._pages: OrderedDict[object, asyncio.Task[Told]] = OrderedDict()

    def close(self) -> None:
        """End every stream. Called before the server stops."""
        self.closing = True
        for each in self.open:
            each.news.set()

    async def read(self, about: Followed, after: Place) -> Told:
        """Return the events after a place. Subscribers who may see the same and stand at the same place share one read."""
        question = replace(about, viewer=replace(about.viewer, name="")), after, self.watch.height
        page = self._pages.get(question)
        if page is None:
            reading = self.watch.ask(0, told, about, after)
            page = self._pages[question] = asyncio.create_task(reading)
            if len(self._pages) > bounds.PAGES_SHARED_MAX:
                self._pages.popitem(last=False)
        try:
            return await asyncio.shield(page)
        except Exception:
            self._pages.pop(question, None)
            raise


STREAMS: web.AppKey[Streams] = web.AppKey("streams", Streams)


async def end_streams(app: web.Application) -> None:
    """End all streams when the server is about to stop, since it would wait for them."""
    app[STREAMS].close()


async def stop_watching(app: web.Application) -> None:
    """Once nobody waits any more."""
    await app[BOOKS].watch.close()


async def stream(request: web.Request) -> web.StreamResponse:
    """Routes `stream` and `account_stream`."""
    streams = request.app[STREAMS]
    query = query_of(request, frozenset({"from", "receipts", MIN_HEIGHT}))
    account = path_bytes(request, "account", 20) if "account" in request.match_info else None
    about = Followed(viewer_of(request[PRINCIPAL]), account, query.get("receipts") == "true")
    wanted = request.headers.get(LAST_EVENT_ID, "").strip() or query.get("from")
    after = None if wanted is None else place_of_stream(wanted)
    least = min_height(request)
    with unknown_while_behind(request.app[BOOKS], least):
        after = await streams.watch.ask(0, _begin, about, after, least)
    response = web.StreamResponse(headers={hdrs.CONTENT_TYPE: KIND, "X-Accel-Buffering": "no"})
    if request.method == hdrs.METH_HEAD:
        return web.Response(headers={hdrs.CONTENT_TYPE: KIND})
    with (
        streams.room.of(about.viewer.name, 1),
        streams.watch.wait(about.concerns, -1) as waiting,
    ):
        await response.prepare(request)
        bound_unsent(request.transport)
        streams.open.add(waiting)
        try:
            await _Subscriber(request, response, streams, waiting, about, after).tell()
        except (ConnectionError, TimeoutError):
            log.debug("subscriber gone")
            _abort(request)
        except Exception:  # a regular end would say that the server has stopped in order
            log.exception("a stream failed")
            _abort(request)
        finally:
            streams.open.discard(waiting)
    return response


def bound_unsent(transport: asyncio.Transport | None) -> None:
    """Let little wait for a client who does not read: here, and in the kernel, which would take 4 MB for each of them."""
    if transport is None:
        return
    transport.set_write_buffer_limits(bounds.STREAM_UNSENT_BYTES)
    line = transport.get_extra_info("socket")
    if line is not None:
        line.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, bounds.STREAM_UNSENT_BYTES)


def _abort(request: web.Request) -> None:
    if request.transport is not None:
        request.transport.abort()


def _begin(look: Look, about: Followed, after: Place | None, least: int) -> Place:
    """Return the place after which the stream begins: by default the newest, and none before block `least`.

    `Refused` for an account that the client may not see. Books that are behind him may not know the account yet, so there the stream says it.
    """
    newest = Place(max(look.as_of.height, least), INDEX_MAX)
    begin = after or newest
    if begin.height <= look.as_of.height:
        events_after(look, about.viewer, about.account, newest, 1)
    return begin


@dataclass(slots=True)
class _Subscriber:
    request: web.Request
    response: web.StreamResponse
    streams: Streams
    waiting: Waiter
    about: Followed
    place: Place

    async def tell(self) -> None:
        """Send every event after the subscriber's place, until his token ends or the server stops."""
        look_s = self._next_look_s()
        await self._write(_RETRY + self._position())
        try:
            while not self.streams.closing:
                self.waiting.news.clear()
                if await self._tell_some():
                    await self._wait(look_s)
                if time.monotonic() >= look_s:
                    viewer, look_s = viewer_of(admitted_still(self.request)), self._next_look_s()
                    self.about = replace(self.about, viewer=viewer)
                    await self._write(self._position())
        except Refused as refused:
            await self._end(refused)
            return
        await self._end(Refused(RejectReason.NOT_READY, "The server stops: connect again."))

    async def _tell_some(self) -> bool:
        """Send the next page of events. Returns whether there are no more for now."""
        try:
            page = await self.streams.read(self.about, self.place)
        except OperationalError as error:  # he stays, and hears the rest once the database is back
            log.debug("a stream waits for the database", why=str(error))
            await asyncio.sleep(AWAY_S)
            return False
        if page.text:
            await self._write(page.text)
        self.place = page.place
        if page.level is not None:
            self.waiting.level = max(self.waiting.level, page.level)
        return page.level is not None

    async def _wait(self, until_s: float) -> None:
        """Wait for new events, or until a sign of life is due."""
        with suppress(TimeoutError):
            async with asyncio.timeout(until_s - time.monotonic()):
                await self.waiting.news.wait()
        # What did not concern him has moved his level on without a look into the database.
        self.place = max(self.place, Place(self.waiting.level, INDEX_MAX))

    def _next_look_s(self) -> float:
        """When to give the next sign of life, and to see whether he may still listen: not after his token has ended."""
        left_s = self.request[PRINCIPAL].expires_s - self.request.app[BOOKS].now_ms() / 1000
        return time.monotonic() + max(_EXPIRED_S, min(self.streams.quiet_s, left_s))

    def _position(self) -> bytes:
        """An event of its own kind with the place as id. It has a line of data, which is empty: clients such as npm's `eventsource` keep no id
        without, and older wallets take it for a sign of life."""
        return f"event: position\nid: {self.place}\ndata\n\n".encode()

    async def _end(self, refused: Refused) -> None:
        """Say why, in an event of its own kind."""
        body = problem_of(refused).body
        text = body.decode() if isinstance(body, bytes) else "{}"
        await self._write(f"event: end\ndata: {text}\n\n".encode())
        await self.response.write_eof()

    async def _write(self, text: bytes) -> None:
        for begin in range(0, len(text), _PIECE_BYTES):
            async with asyncio.timeout(bounds.STREAM_STALLED_S):
                await self.response.write(text[begin : begin + _PIECE_BYTES])
