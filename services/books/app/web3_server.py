"""`tallystick web3 run`: Ethereum JSON-RPC over HTTPS and WebSocket, from the books database.

It serves block explorers, wallets and other clients. Any number of these processes can run.

Many clients can be configured only with a URL, so the token may be sent as the path, and paths are
never logged. A header or a client certificate also works. Cross-origin requests are allowed with a
token, but without browser credentials. Request handling and subscriptions are in other modules.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import structlog
from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry

from tallystick.common.address import HostPort
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.common.clock import unix_ms
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Principal
from tallystick.server.http import request_ids
from tallystick.server.http.common_routes import get_liveness
from tallystick.server.http.connection import Connection, set_common_headers
from tallystick.server.http.error_responses import problem, problem_from_refusal
from tallystick.server.http.https_server import ApiServer
from tallystick.server.http.metrics import metrics_response
from tallystick.server.http.middleware import MIDDLEWARE, MiddlewareDependencies
from tallystick.server.http.version import installed_version
from tallystick.server.process.log_setup import LOG, configure_logging
from tallystick.server.process.metrics import ProcessMetrics
from tallystick.server.process.supervisor import Component, Supervisor, no_op, run_process
from tallystick.server.ratelimit.settings import build_rate_limits
from tallystick.services.books.api.block_waiters import BlockWatcher
from tallystick.services.books.api.bounds import CONNECTIONS_MAX, READY_LAG_MS
from tallystick.services.books.api.dependencies import build_viewer
from tallystick.services.books.api.query_parameters import parse_min_height
from tallystick.services.books.app.api import build_middleware_dependencies
from tallystick.services.books.app.routes import ROUTES
from tallystick.services.books.app.status_handlers import report_readiness
from tallystick.services.books.app.web3_route import ETHEREUM, RPC_HANDLER
from tallystick.services.books.ethereum import bounds
from tallystick.services.books.ethereum.rpc_handler import RpcHandler
from tallystick.services.books.ethereum.subscriptions import OpenWebSockets, serve_websocket
from tallystick.services.database.read_snapshot import Books
from tallystick.services.runtime.books_config import BooksConfig, load_network
from tallystick.services.runtime.books_database import open_books
from tallystick.services.runtime.client_credentials import load_credentials
from tallystick.services.sql.connections import Database

log = structlog.get_logger("tallystick.books")

WEBSOCKETS: web.AppKey[OpenWebSockets] = web.AppKey("listeners", OpenWebSockets)
REGISTRY: web.AppKey[CollectorRegistry] = web.AppKey("registry", CollectorRegistry)
METRICS: Final = next(route for route in ROUTES if route.name == "metrics")
"""The metrics route, with the same access rules as in the books API."""
_JWT_PATH: Final = r"/{token:[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+}"
_CORS: Final = {
    hdrs.ACCESS_CONTROL_ALLOW_ORIGIN: "*",
    hdrs.ACCESS_CONTROL_ALLOW_METHODS: "POST",
    hdrs.ACCESS_CONTROL_ALLOW_HEADERS: "Authorization, Content-Type",
    hdrs.ACCESS_CONTROL_MAX_AGE: "86400",
}
HINT: Final = "This endpoint serves Ethereum JSON-RPC. Send a POST request or open a WebSocket."


def make_app(
    middleware: MiddlewareDependencies, rpc_handler: RpcHandler, registry: CollectorRegistry
) -> web.Application:
    """Create the web3 application. `/metrics` serves `registry`.

    The standard middlewares are omitted because they would log request paths, which may contain
    tokens.
    """
    app = web.Application(client_max_size=bounds.BODY_BYTES_MAX)
    app[MIDDLEWARE] = middleware
    app[RPC_HANDLER] = rpc_handler
    app[WEBSOCKETS] = OpenWebSockets()
    app[REGISTRY] = registry
    app.router.add_get("/metrics", _get_metrics)
    app.router.add_get("/healthz", get_liveness)
    app.router.add_get("/readyz", _get_readiness)
    for path in ("/", _JWT_PATH):
        app.router.add_post(path, _handle_rpc)
        app.router.add_get(path, _handle_websocket, allow_head=False)
        app.router.add_options(path, _handle_preflight)
    app.on_response_prepare.append(_set_headers)
    app.on_shutdown.append(_close_websockets)
    return app


def authenticate_rpc_caller(request: web.Request) -> Principal:
    """Authenticate the request against the current keys and return its principal.

    Raises `Refused` if the caller may not read.
    """
    middleware = request.app[MIDDLEWARE]
    token = request.match_info.get("token")
    if token is None:
        principal = middleware.access_control.authorize(request, ETHEREUM)
        if principal is None:
            raise Refused(RejectReason.UNAUTHENTICATED)
        return principal
    credentials = middleware.credentials
    if credentials is None or credentials.tokens is None:
        raise Refused(RejectReason.UNAUTHENTICATED)
    principal = credentials.tokens.authenticate(token)
    if principal.scopes.isdisjoint(ETHEREUM.scopes or ()):
        raise Refused(RejectReason.FORBIDDEN, "This token has no read scope.")
    return principal


async def _get_readiness(request: web.Request) -> web.Response:
    return await report_readiness(request, request.app[RPC_HANDLER].books, unix_ms(), READY_LAG_MS)


async def _get_metrics(request: web.Request) -> web.Response:
    middleware = request.app[MIDDLEWARE]
    try:
        middleware.access_control.authorize(request, METRICS)
    except Refused as error:
        return problem_from_refusal(error, middleware.error_style)
    return metrics_response(request, request.app[REGISTRY])


async def _handle_rpc(request: web.Request) -> web.StreamResponse:
    error_style = request.app[MIDDLEWARE].error_style
    request_ids.assign_request_id(request.headers)
    if isinstance(connection := request.protocol, Connection):
        connection.mark_busy()
    try:
        principal = authenticate_rpc_caller(request)
        quotas = request.app[MIDDLEWARE].quotas
        await quotas.admit_request(principal.name, principal.participant, ETHEREUM.name)
        body = await request.read()
        min_block_height = parse_min_height(request)
        response_body = await request.app[RPC_HANDLER].handle_message(
            build_viewer(principal), body, min_block_height
        )
    except Refused as error:
        return problem_from_refusal(error, error_style)
    except web.HTTPRequestEntityTooLarge:
        message = f"The request body exceeds the limit of {bounds.BODY_BYTES_MAX} bytes."
        return problem(RejectReason.OVERSIZED, message, status=413)
    except (ConnectionError, web.RequestPayloadError):
        return problem(RejectReason.BAD_REQUEST, "The request body is incomplete.")
    except Exception:
        log.exception("a JSON-RPC request failed")
        return problem(RejectReason.NOT_READY, error_style.failed, status=500)
    return web.Response(body=response_body, content_type="application/json")


async def _handle_websocket(request: web.Request) -> web.StreamResponse:
    error_style = request.app[MIDDLEWARE].error_style
    request_ids.assign_request_id(request.headers)
    if request.headers.get(hdrs.UPGRADE, "").lower() != "websocket":
        return problem(RejectReason.BAD_REQUEST, HINT)
    try:
        return await serve_websocket(
            request,
            lambda: authenticate_rpc_caller(request),
            request.app[RPC_HANDLER],
            request.app[WEBSOCKETS],
        )
    except Refused as error:
        return problem_from_refusal(error, error_style)
    except web.HTTPException:
        return problem(
            RejectReason.BAD_REQUEST,
            "Invalid WebSocket handshake. Protocol version 13 is required.",
        )


async def _handle_preflight(_: web.Request) -> web.Response:
    return web.Response(status=204)


async def _set_headers(_: web.Request, response: web.StreamResponse) -> None:
    set_common_headers(response)
    response.headers.update(_CORS)


async def _close_websockets(app: web.Application) -> None:
    await app[WEBSOCKETS].close()


class Web3Server:
    """The HTTPS and WebSocket server for Ethereum JSON-RPC."""

    def __init__(
        self, config: BooksConfig, source: Path, database: Database, host: str, port: int
    ) -> None:
        """Build the server from the configuration loaded from `source`.

        Raises `OperationalError` naming any file that cannot be used.
        """
        network = load_network(config, source)
        genesis = network.genesis
        registry = CollectorRegistry()
        books = Books(database, genesis, network=network)
        ProcessMetrics(registry)
        chain = chain_of(genesis_hash(genesis))
        self._credentials = load_credentials(config, source, chain, registry)
        tls_context = self._credentials.create_tls_context(config.tls_certificate, config.tls_key)
        limits = build_rate_limits(config, source.parent, chain, registry=registry)
        middleware = build_middleware_dependencies(
            self._credentials, config.metrics_open, bounds.REQUESTS_PER_S_MAX, limits, registry
        )
        self._block_watcher = BlockWatcher(books)
        rpc_handler = RpcHandler(books, self._block_watcher, installed_version())
        app = make_app(middleware, rpc_handler, registry)
        self._server = ApiServer(app, tls_context, CONNECTIONS_MAX)
        self._address = host, port
        self._credentials_task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        self._credentials_task = asyncio.create_task(self._credentials.watch())
        await self._server.start(*self._address)

    async def stop(self) -> None:
        await self._server.stop()
        await self._block_watcher.close()
        await cancel_and_wait(self._credentials_task)


def run_web3_server(
    config: BooksConfig, config_path: Path, host: str, port: int, on_ready: Callable[[str], None]
) -> int:
    """Run the web3 server until SIGTERM and return the exit code."""
    configure_logging("web3", config.log_level)

    async def build_supervisor() -> Supervisor:
        database = open_books(config, config_path)
        server = Web3Server(config, config_path, database, host, port)
        components = [
            Component("database", no_op, database.close),
            Component("server", server.start, server.stop),
        ]
        return Supervisor(components)

    try:
        return run_process(build_supervisor, partial(on_ready, f"https://{HostPort(host, port)}/"))
    finally:
        LOG.drain()
