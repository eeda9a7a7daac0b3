"""A plain HTTP server with `/healthz`, `/readyz` and `/metrics`, for services without an
authenticated API.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Final

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.registry import Collector

from tallystick.common.address import HostPort
from tallystick.network.wire.errors import OperationalError, invariant
from tallystick.server.http import common_routes
from tallystick.server.http.route import Route, RouteTable, add_endpoints
from tallystick.server.process.metrics import ProcessMetrics

ROUTES: Final = RouteTable()


class HealthServer(ABC):
    """Serves a service's health checks and metrics without TLS or authentication."""

    routes: Iterable[Route] = ROUTES
    """A subclass may add its own. All must be public, because nothing checks scopes here."""

    def __init__(self, listen: str, collector: Collector, request_bytes_max: int = 2**20) -> None:
        """Create the server. `listen` is `HOST:PORT`, or empty to disable it. `collector` provides
        the service's metrics, to which the process metrics are added.
        """
        self._listen = listen
        self._request_bytes_max = request_bytes_max
        self.registry = CollectorRegistry()
        self.registry.register(collector)
        ProcessMetrics(self.registry)
        self._runner: web.AppRunner | None = None

    @abstractmethod
    def check_readiness(self) -> tuple[list[str], dict[str, object]]:
        """Return the reasons why the service is not ready, and further fields for `/readyz`."""

    async def refresh(self) -> None:  # noqa: B027  # optional hook
        """Update the service's status before `/readyz` or `/metrics` reports it."""

    @property
    def address(self) -> str:
        """The server's URL, or empty if it is disabled."""
        return f"http://{HostPort.parse(self._listen)}" if self._listen else ""

    def app(self) -> web.Application:
        """Return the aiohttp application."""
        app = web.Application(client_max_size=self._request_bytes_max)
        app[SERVER] = self
        invariant(all(route.scopes is None for route in self.routes), "a route requires a scope")
        add_endpoints(app, (*common_routes.LIVENESS, *self.routes))
        return app

    async def start(self) -> None:
        """Start listening. Raises `OperationalError` if the address cannot be bound."""
        if not self._listen:
            return
        address = HostPort.parse(self._listen)
        self._runner = web.AppRunner(self.app(), access_log=None)
        await self._runner.setup()
        try:
            await web.TCPSite(self._runner, address.host, address.port).start()
        except OSError as error:
            await self.stop()
            raise OperationalError(
                f"cannot listen on {self._listen} (the `listen` setting): {error.strerror}"
            ) from None

    async def stop(self) -> None:
        """Stop listening. Does nothing if the server is not running."""
        runner, self._runner = self._runner, None
        if runner is not None:
            await runner.cleanup()


SERVER: Final = web.AppKey("server", HealthServer)


@ROUTES.add("readyz", "GET /readyz", None)
async def get_readiness(request: web.Request) -> web.Response:
    """Readiness check. Returns 200 if the service is ready, otherwise 503 with the reasons."""
    await request.app[SERVER].refresh()
    missing, details = request.app[SERVER].check_readiness()
    document = {"ready": not missing, "missing": missing, **details}
    return web.json_response(document, status=503 if missing else 200)


@ROUTES.add("metrics", "GET /metrics", None)
async def get_metrics(request: web.Request) -> web.Response:
    """Get Prometheus metrics."""
    server = request.app[SERVER]
    await server.refresh()
    return web.Response(body=generate_latest(server.registry), content_type="text/plain")
