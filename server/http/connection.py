"""One client's connection: knows who uses it and whether a request is under way, and answers requests that do not
parse.

Decided here: which connection is closed when all places are taken. First one whose client has not identified itself,
then an idle one of the principal with the most connections. So one client's unused connections shut nobody out, and
while there is room a client may have as many as it likes. Not here: how many requests a principal may have under way
(`server.ratelimit.quotas`); that bound makes sure that most of many connections are idle.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from aiohttp import web
from aiohttp.http_exceptions import LineTooLong

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds
from tallystick.server.http import request_ids
from tallystick.server.http.error_responses import (
    NODE,
    Voice,
    internal_problem,
    problem,
    problem_of_http,
)


class Connection(web.RequestHandler):
    """aiohttp's protocol for one connection, with the facts that `to_give_up` needs."""

    def __init__(
        self,
        server: web.Server,
        answered: Callable[[int], None],
        voice: Voice = NODE,
        **settings: Any,
    ) -> None:
        """`answered` is called with the status of each answer that no route gave; `voice` has the sentences for such
        answers."""
        super().__init__(server, loop=asyncio.get_running_loop(), **settings)
        self._answered = answered
        self._voice = voice
        self.principal: str | None = None
        """Name of the principal that uses the connection; None before one has identified itself."""
        self.under_way = False
        """True from the arrival of a request's head until its answer is written."""
        self.used_s = time.monotonic()

    def begin(self) -> None:
        """Note that a request has begun."""
        self.under_way = True

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Write the answer. Requests that aiohttp refuses before any route is called also get a problem document."""
        if isinstance(resp, web.HTTPException):
            self._answered(resp.status)
            request_ids.begin(request.headers)
            resp = _with_headers(problem_of_http(resp, self._voice))
        try:
            return await super().finish_response(request, resp, start_time)
        finally:
            self.under_way, self.used_s = False, time.monotonic()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Return the answer to bytes that are not a valid request. It ends the connection, and repeats nothing that
        was sent."""
        super().handle_error(request, status, exc, message)  # raises if an answer has begun
        self._answered(status)
        request_ids.begin(request.headers)
        if status >= 500:
            response = internal_problem(self._voice)
        else:
            sentence = (
                f"A line of the request's head is longer than {bounds.HEADER_BYTES_MAX} bytes."
                if isinstance(exc, LineTooLong)
                else "These bytes are no HTTP/1.1 request."
            )
            response = problem(RejectReason.BAD_REQUEST, sentence, status=status)
        response.force_close()
        return _with_headers(response)


def open_ones(connections: Iterable[web.RequestHandler]) -> list[Connection]:
    """Return the open connections; aiohttp keeps some in its list for a moment after they are closed."""
    return [each for each in connections if isinstance(each, Connection) and _is_open(each)]


def to_give_up(ours: Sequence[Connection]) -> Connection | None:
    """Return the connection to close for a new one, or None if all are in use."""
    strangers = [each for each in ours if each.principal is None]
    if strangers:
        return strangers[0]  # the oldest one
    shares = Counter(each.principal for each in ours)
    idle = [each for each in ours if not each.under_way]
    return max(idle, key=lambda each: (shares[each.principal], -each.used_s), default=None)


def _is_open(connection: Connection) -> bool:
    return connection.transport is not None and not connection.transport.is_closing()


def set_headers(response: web.StreamResponse) -> None:
    """Set the headers that every answer has."""
    response.headers["Server"] = "tallystick"
    response.headers.setdefault("Cache-Control", "no-store")
    response.headers["X-Content-Type-Options"] = "nosniff"
    if request_id := request_ids.current():
        response.headers[request_ids.HEADER] = request_id


def _with_headers(response: web.Response) -> web.Response:
    """Return the answer with the headers that the application sets for its routes."""
    set_headers(response)
    return response
