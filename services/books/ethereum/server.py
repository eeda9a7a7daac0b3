"""The web3 server: JSON-RPC over HTTPS and WebSocket for block explorers, wallets and other
clients.

Many clients can be configured only with a URL, so the token may be sent as the path, and paths are
never logged. A header or a client certificate also works. Cross-origin requests are allowed with a
token, but without browser credentials. Request handling and subscriptions are in other modules.
"""

from typing import Final

import structlog
from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Principal
from tallystick.server.http import request_ids
from tallystick.server.http.connection import set_headers
from tallystick.server.http.error_responses import problem, problem_of
from tallystick.server.http.metrics import metrics_response
from tallystick.server.http.middleware import FRONT, MiddlewareParts
from tallystick.services.books.api.query_parameters import min_height
from tallystick.services.books.api.routes import ROUTES
from tallystick.services.books.api.viewer_scopes import viewer_of
from tallystick.services.books.ethereum import bounds
from tallystick.services.books.ethereum.rpc_handler import RpcHandler
from tallystick.services.books.ethereum.rpc_route import ETHEREUM
from tallystick.services.books.ethereum.subscriptions import OpenWebSockets, listen

log = structlog.get_logger("tallystick.books")

ANSWERING: web.AppKey[RpcHandler] = web.AppKey("answering", RpcHandler)
LISTENERS: web.AppKey[OpenWebSockets] = web.AppKey("listeners", OpenWebSockets)
REGISTRY: web.AppKey[CollectorRegistry] = web.AppKey("registry", CollectorRegistry)
METRICS: Final = next(route for route in ROUTES if route.name == "metrics")
"""The metrics route, with the same access rules as in the books API."""
_NAMED_PATH: Final = r"/{token:[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+}"
_CORS: Final = {
    hdrs.ACCESS_CONTROL_ALLOW_ORIGIN: "*",
    hdrs.ACCESS_CONTROL_ALLOW_METHODS: "POST",
    hdrs.ACCESS_CONTROL_ALLOW_HEADERS: "Authorization, Content-Type",
    hdrs.ACCESS_CONTROL_MAX_AGE: "86400",
}
HINT: Final = "This endpoint serves Ethereum JSON-RPC. Send a POST request or open a WebSocket."


def make_app(
    front: MiddlewareParts, answering: RpcHandler, registry: CollectorRegistry
) -> web.Application:
    """Create the web3 application. `/metrics` serves `registry`.

    The standard middlewares are omitted because they would log request paths, which may contain
    tokens.
    """
    app = web.Application(client_max_size=bounds.BODY_BYTES_MAX)
    app[FRONT] = front
    app[ANSWERING] = answering
    app[LISTENERS] = OpenWebSockets()
    app[REGISTRY] = registry
    app.router.add_get("/metrics", _metrics)
    for path in ("/", _NAMED_PATH):
        app.router.add_post(path, _answer)
        app.router.add_get(path, _listen, allow_head=False)
        app.router.add_options(path, _allow)
    app.on_response_prepare.append(_set_headers)
    app.on_shutdown.append(_end_listening)
    return app


def authenticate_rpc_caller(request: web.Request) -> Principal:
    """Authenticate the request against the current keys and return its principal.

    Raises `Refused` if the caller may not read.
    """
    front, token = request.app[FRONT], request.match_info.get("token")
    if token is None:
        return front.gate.admit(request, ETHEREUM) or _nobody()
    tokens = None if front.credentials is None else front.credentials.tokens
    principal = _nobody() if tokens is None else tokens.principal(token)
    if not principal.scopes & (ETHEREUM.scopes or frozenset()):
        raise Refused(RejectReason.FORBIDDEN, "This token has no read scope.")
    return principal


def _nobody() -> Principal:
    raise Refused(RejectReason.UNAUTHENTICATED)


async def _metrics(request: web.Request) -> web.Response:
    front = request.app[FRONT]
    try:
        front.gate.admit(request, METRICS)
    except Refused as refused:
        return problem_of(refused, front.voice)
    return metrics_response(request, request.app[REGISTRY])


async def _answer(request: web.Request) -> web.StreamResponse:
    voice = request.app[FRONT].voice
    request_ids.begin(request.headers)
    try:
        principal = authenticate_rpc_caller(request)
        quotas = request.app[FRONT].quotas
        await quotas.admit_request(principal.name, principal.participant, ETHEREUM.name)
        body, least = await request.read(), min_height(request)
        found = await request.app[ANSWERING].answer(viewer_of(principal), body, least)
    except Refused as refused:
        return problem_of(refused, voice)
    except web.HTTPRequestEntityTooLarge:
        sentence = f"The request body exceeds the limit of {bounds.BODY_BYTES_MAX} bytes."
        return problem(RejectReason.OVERSIZED, sentence, status=413)
    except (ConnectionError, web.RequestPayloadError):
        return problem(RejectReason.BAD_REQUEST, "The request body is incomplete.")
    except Exception:
        log.exception("a JSON-RPC request failed")
        return problem(RejectReason.NOT_READY, voice.failed, status=500)
    return web.Response(body=found, content_type="application/json")


async def _listen(request: web.Request) -> web.StreamResponse:
    voice = request.app[FRONT].voice
    request_ids.begin(request.headers)
    if request.headers.get(hdrs.UPGRADE, "").lower() != "websocket":
        return problem(RejectReason.BAD_REQUEST, HINT)
    try:
        return await listen(
            request,
            lambda: authenticate_rpc_caller(request),
            request.app[ANSWERING],
            request.app[LISTENERS],
        )
    except Refused as refused:
        return problem_of(refused, voice)
    except web.HTTPException:
        return problem(
            RejectReason.BAD_REQUEST,
            "Invalid WebSocket handshake. Protocol version 13 is required.",
        )


async def _allow(_: web.Request) -> web.Response:
    """Respond to a CORS preflight request."""
    return web.Response(status=204)


async def _set_headers(_: web.Request, response: web.StreamResponse) -> None:
    set_headers(response)
    response.headers.update(_CORS)


async def _end_listening(app: web.Application) -> None:
    await app[LISTENERS].close()
