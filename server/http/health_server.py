"""A plain HTTP server with `/healthz`, `/readyz` and `/metrics`, for services without an
authenticated API.
"""

from abc import ABC, abstractmethod

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.registry import Collector

from tallystick.common.address import HostPort
from tallystick.network.wire.errors import OperationalError
from tallystick.server.process.metrics import ProcessMetrics


class HealthServer(ABC):
    """Serves a service's health checks and metrics without TLS or authentication."""

    def __init__(self, listen: str, collector: Collector, request_bytes_max: int = 2**20) -> None:
        """Create the server. `listen` is `HOST:PORT`, or empty to disable it. `collector` provides
        the service's metrics, to which the process metrics are added.
        """
        self._listen = listen
        self._request_bytes_max = request_bytes_max
        self._registry = CollectorRegistry()
        self._registry.register(collector)
        ProcessMetrics(self._registry)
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
        """Return the aiohttp application. Subclasses may add routes to it."""
        app = web.Application(client_max_size=self._request_bytes_max)
        app.router.add_get("/healthz", self._get_healthz)
        app.router.add_get("/readyz", self._get_readyz)
        app.router.add_get("/metrics", self._get_metrics)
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

    async def _get_healthz(self, _: web.Request) -> web.Response:
        return web.json_response({"status": "ok"})

    async def _get_readyz(self, _: web.Request) -> web.Response:
        await self.refresh()
        missing, details = self.check_readiness()
        document = {"ready": not missing, "missing": missing, **details}
        return web.json_response(document, status=503 if missing else 200)

    async def _get_metrics(self, _: web.Request) -> web.Response:
        await self.refresh()
        return web.Response(body=generate_latest(self._registry), content_type="text/plain")
