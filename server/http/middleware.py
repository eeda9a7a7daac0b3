"""Checks every request in the same order, for all our servers: a node's API and the books'. It knows nothing of the
ledger.

Order: route known → principal and scope → quota → handler; every refusal is sent as problem+json. The routes are the
rows of a table (`route`); a handler without a row, or a row without a handler, stops the process at start. Not here:
the socket (`server.http.https_server`).
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

import structlog
from aiohttp import hdrs, web

from tallystick.common.background_tasks import in_background
from tallystick.network.wire.errors import (
    InvariantError,
    OperationalError,
    Refused,
    invariant,
    present,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds
from tallystick.server.auth.tokens import Principal
from tallystick.server.http import cors, request_ids
from tallystick.server.http.access_control import Gate
from tallystick.server.http.connection import Connection, set_headers
from tallystick.server.http.content_negotiation import EVENTS, reads_events
from tallystick.server.http.credential_store import Credentials
from tallystick.server.http.error_responses import (
    NODE,
    Voice,
    internal_problem,
    problem,
    problem_of,
    problem_of_http,
    unavailable_problem,
    unread_problem,
)
from tallystick.server.http.metrics import RequestMeters
from tallystick.server.http.route import Route
from tallystick.server.ratelimit.quotas import Quotas

Handler: TypeAlias = Callable[[web.Request], Awaitable[web.StreamResponse]]
log = structlog.get_logger("tallystick.api")

_PIECE_BYTES: Final = 256 * 1024
"""Size of the pieces in which a long answer is written."""

CLIENT_GONE: Final = 499
"""Status that is counted if the client had gone before its answer."""


@dataclass(frozen=True, slots=True)
class Front:
    """What the checks of every request need."""

    gate: Gate
    quotas: Quotas
    meters: RequestMeters
    credentials: Credentials | None = None
    """Credentials whose files are read again while the app is served; None if there are none."""
    voice: Voice = NODE


_COME_BACK_MS = 5_000
"""After which an EventSource comes back that cannot be served now."""

FRONT: web.AppKey[Front] = web.AppKey("front", Front)
TABLE: web.AppKey[dict[tuple[str, str], Route]] = web.AppKey("table", dict)
PAGES: web.AppKey[set[tuple[str, str]]] = web.AppKey("pages", set)
"""(method, path) of pages for people, which check access themselves: people sign in, and see errors as pages."""
PRINCIPAL: web.RequestKey[Principal] = web.RequestKey("principal", Principal)


def make_frame(
    front: Front, routes: Sequence[Route], handlers: Mapping[str, Handler]
) -> web.Application:
    """Return an application that serves exactly `routes`; HEAD works wherever GET does. Raises `InvariantError` if a
    row has no handler."""
    app = web.Application(
        middlewares=[_answer_every_error, _check_access], client_max_size=bounds.BODY_BYTES_MAX
    )
    app[FRONT] = front
    app[PAGES] = set()
    app[TABLE] = {(route.method, route.path): route for route in routes}
    invariant(len(app[TABLE]) == len(routes), "two rows of the route table are the same")
    for name in ("none", *(route.name for route in routes)):
        # Prometheus sees no growth in a counter that begins with the first errors.
        front.meters.requests.labels(name, "500")
    for route in routes:
        invariant(route.name in handlers, "a row without a handler", route=route.name)
        app.router.add_route(route.method, route.path, handlers[route.name])
        if route.method == hdrs.METH_GET:
            app[TABLE][hdrs.METH_HEAD, route.path] = route
            app.router.add_route(hdrs.METH_HEAD, route.path, handlers[route.name])
    app.on_response_prepare.append(_set_headers)
    app.on_startup.append(_refuse_undeclared_routes)
    app.cleanup_ctx.append(_watch_credentials)
    return app


async def _watch_credentials(app: web.Application) -> AsyncIterator[None]:
    """Watch the files of keys and principals while the app is served."""
    credentials = app[FRONT].credentials
    watching = None if credentials is None else in_background(credentials.watch(), "credentials")
    yield
    if watching is not None:
        watching.cancel()
        await asyncio.wait([watching])


async def _refuse_undeclared_routes(app: web.Application) -> None:
    """Stop the start if a route was added without a row in the table: it would have no scopes."""
    for route in app.router.routes():
        path = route.resource.canonical if route.resource else ""
        invariant(
            (route.method, path) in app[TABLE] or (route.method, path) in app[PAGES],
            "a route without a declared row",
            method=route.method,
            path=path,
        )


@web.middleware
async def _check_access(request: web.Request, handler: Handler) -> web.StreamResponse:
    route = _row(request)
    if route is None:
        if cors.is_question(request):
            return web.Response(status=204)
        return await handler(request)  # aiohttp's own 404 or 405
    front = request.app[FRONT]
    principal = await front.gate.admitted(request, route)
    if principal is not None:
        await front.quotas.admit_request(principal.name, principal.participant, route.name)
        request[PRINCIPAL] = principal
        if isinstance(request.protocol, Connection):
            request.protocol.principal = principal.name
        if not route.lasts:
            with front.quotas.under_way.of(principal.name, 1):
                return await handler(request)
    return await handler(request)


def admitted_still(request: web.Request) -> Principal:
    """Return the principal of a request that lasts long, judged by the token and the credentials as they are now.
    Raises `Refused` if they may not use it any more."""
    route = present(_row(request), "a request without a route")
    return present(request.app[FRONT].gate.admit(request, route), "an open route that lasts")


def _row(request: web.Request) -> Route | None:
    resource = request.match_info.route.resource
    return request.app[TABLE].get((request.method, resource.canonical)) if resource else None


@web.middleware
async def _answer_every_error(request: web.Request, handler: Handler) -> web.StreamResponse:
    began = time.perf_counter()
    request_ids.begin(request.headers)
    if isinstance(request.protocol, Connection):
        request.protocol.begin()
    response = await _answered(request, handler)
    route = _row(request)
    name = route.name if route else "none"
    seconds = time.perf_counter() - began
    meters = request.app[FRONT].meters
    meters.requests.labels(name, str(response.status)).inc()
    if not (route and route.lasts):
        meters.seconds.labels(name).observe(seconds)
    if response.status >= 400:  # a log line is costly, even unwritten
        log.debug("refused", route=name, status=response.status, seconds=round(seconds, 4))
    if route and route.lasts and response.status in (429, 503):
        response = _for_event_source(request, response)
    return await _delivered(request, response)


def _for_event_source(request: web.Request, refusal: web.StreamResponse) -> web.StreamResponse:
    """Return a refusal for this moment as a stream that ends with it, if the client reads event streams: at any status but 200 an
    EventSource never comes back (WHATWG HTML, 9.2.3)."""
    body = refusal.body if isinstance(refusal, web.Response) else None
    if not isinstance(body, bytes) or not reads_events(request.headers):
        return refusal
    text = b"retry: %d\nevent: end\ndata: %s\n\n" % (_COME_BACK_MS, body)
    return web.Response(body=text, content_type=EVENTS)


async def _delivered(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    """Write a long answer piece by piece, and return once its client has read nearly all of it. Written at once, it
    would lie in the TLS layer's memory and count as sent."""
    body = response.body if isinstance(response, web.Response) else None
    if not isinstance(body, bytes) or len(body) <= _PIECE_BYTES or request.method == hdrs.METH_HEAD:
        return response
    principal = request.get(PRINCIPAL)
    stream = web.StreamResponse(status=response.status, headers=response.headers)
    stream.content_length = len(body)
    try:
        with request.app[FRONT].quotas.answering.of(principal.name if principal else "", len(body)):
            async with asyncio.timeout(bounds.ANSWER_READ_S):
                await stream.prepare(request)
                for at in range(0, len(body), _PIECE_BYTES):
                    await stream.write(body[at : at + _PIECE_BYTES])
                await stream.write_eof()
    except Refused:
        return unread_problem(request.app[FRONT].voice)
    except (TimeoutError, ConnectionError):
        if request.transport is not None:
            request.transport.abort()
    return stream


async def _answered(request: web.Request, handler: Handler) -> web.StreamResponse:
    voice = request.app[FRONT].voice
    try:
        return await handler(request)
    except Refused as refused:
        return problem_of(refused, voice)
    except web.HTTPException as error:
        return problem_of_http(error, voice)
    except web.RequestPayloadError:
        return problem(RejectReason.BAD_REQUEST, f"The body ended early. {voice.nothing_done}")
    except ConnectionError as error:
        if request.transport is not None and not request.transport.is_closing():
            log.exception("failure", method=request.method, path=request.path)
            return internal_problem(voice)
        log.debug("client gone", method=request.method, path=request.path, error=str(error))
        return web.Response(status=CLIENT_GONE)  # nobody reads it
    except OperationalError as error:
        log.warning("unavailable", method=request.method, path=request.path, error=str(error))
        return unavailable_problem(voice)
    except InvariantError:
        log.exception("broken invariant", method=request.method, path=request.path)
        return internal_problem(voice)
    except Exception:  # the last line of defence: the client gets a problem, the log the cause
        log.exception("failure", method=request.method, path=request.path)
        return internal_problem(voice)


async def _set_headers(request: web.Request, response: web.StreamResponse) -> None:
    set_headers(response)
    cors.allow(request, response)
