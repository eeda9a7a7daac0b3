"""Tracks each client connection's principal and activity, and responds to malformed requests.

At the connection limit, an unauthenticated connection is closed first, then an idle connection of
the principal with the most connections. One client's idle connections therefore cannot lock others
out, and below the limit a client may open any number. `server.ratelimit.quotas` limits each
principal's concurrent requests, which ensures that most connections of such a client are idle.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from aiohttp import hdrs, web
from aiohttp.http_exceptions import LineTooLong

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds
from tallystick.server.http import request_ids
from tallystick.server.http.error_responses import (
    NODE_ERROR_STYLE,
    ErrorStyle,
    internal_error_response,
    problem,
    problem_from_http_error,
)


class Connection(web.RequestHandler):
    """An aiohttp connection handler that tracks who is connected and whether the connection is
    idle.

    `choose_connection_to_evict` uses this to choose a connection to close at the connection limit.
    """

    def __init__(
        self,
        server: web.Server,
        on_response: Callable[[int], None],
        error_style: ErrorStyle = NODE_ERROR_STYLE,
        **settings: Any,
    ) -> None:
        """Create the handler for one client connection.

        Some errors, such as a malformed request, are answered before routing. `on_response` is
        called with the status of each such response, and `error_style` provides their messages.
        """
        super().__init__(server, loop=asyncio.get_running_loop(), **settings)
        self._on_response = on_response
        self._error_style = error_style
        self.principal: str | None = None
        """Name of the connection's principal, or None before authentication."""
        self.request_task: asyncio.Task[Any] | None = None
        """Runs the current request, from the arrival of its headers until the response is sent."""
        self.is_draining = False
        """Whether the next response closes the connection, because the server is shutting down."""
        self.last_used_s = time.monotonic()

    @property
    def is_busy(self) -> bool:
        return self.request_task is not None

    def mark_busy(self) -> None:
        self.request_task = asyncio.current_task()

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Write the response. An error raised before routing becomes a problem document."""
        if isinstance(resp, web.HTTPException):
            self._on_response(resp.status)
            request_ids.assign_request_id(request.headers)
            resp = _with_common_headers(problem_from_http_error(resp, self._error_style))
        if self.is_draining:
            resp.force_close()
        try:
            return await super().finish_response(request, resp, start_time)
        finally:
            self.request_task = None
            self.last_used_s = time.monotonic()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Return an error response for a malformed request. The response closes the connection and
        never echoes the request.
        """
        super().handle_error(request, status, exc, message)  # raises if a response has started
        self._on_response(status)
        request_ids.assign_request_id(request.headers)
        if status >= 500:
            response = internal_error_response(self._error_style)
        else:
            detail = (
                f"The request line or a header is longer than {bounds.HEADER_BYTES_MAX} bytes."
                if isinstance(exc, LineTooLong)
                else "The request is not valid HTTP/1.1."
            )
            response = problem(RejectReason.BAD_REQUEST, detail, status=status)
        response.force_close()
        return _with_common_headers(response)


def list_open_connections(connections: Iterable[web.RequestHandler]) -> list[Connection]:
    """Return the open connections. aiohttp lists closed connections for a short time too."""
    return [
        connection
        for connection in connections
        if isinstance(connection, Connection) and _is_open(connection)
    ]


def choose_connection_to_evict(connections: Sequence[Connection]) -> Connection | None:
    """Choose the connection to close to make room for a new one, or return None if all are busy."""
    unauthenticated = [connection for connection in connections if connection.principal is None]
    if unauthenticated:
        return unauthenticated[0]  # the oldest one
    counts_by_principal = Counter(connection.principal for connection in connections)
    idle = [connection for connection in connections if not connection.is_busy]
    return max(
        idle,
        key=lambda connection: (counts_by_principal[connection.principal], -connection.last_used_s),
        default=None,
    )


def _is_open(connection: Connection) -> bool:
    return connection.transport is not None and not connection.transport.is_closing()


def set_common_headers(response: web.StreamResponse) -> None:
    headers = response.headers
    headers[hdrs.SERVER] = "tallystick"
    headers.setdefault(hdrs.CACHE_CONTROL, "no-store")
    headers["X-Content-Type-Options"] = "nosniff"
    if request_id := request_ids.current_id():
        headers[request_ids.HEADER] = request_id


def _with_common_headers(response: web.Response) -> web.Response:
    """Add the common headers to a response that did not come from a route."""
    set_common_headers(response)
    return response
