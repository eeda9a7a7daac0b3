"""The relay's monitoring endpoints over plain HTTP: `/healthz`, `/readyz` and `/metrics`. They
expose no payment data.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Final

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.server.process.metrics import ProcessMetrics
from tallystick.services.books.view_models import AsOf
from tallystick.services.relay.publisher import RelayStatus

Reading = tuple[str, str, Callable[[RelayStatus], float]]

_GAUGES: Final[tuple[Reading, ...]] = (
    ("relay_publishes", "1 while the relay is publishing, 0 while it is blocked.", lambda of: not of.waits),
    ("relay_height", "Height up to which all events have been published.", lambda of: of.published.height),
    ("relay_lag_blocks", "Blocks in the books database that have not been published yet.", lambda of: of.lag_blocks),
    ("relay_lag_seconds", "Time between the last published block and the latest block in the books database.", lambda of: of.lag_ms / 1000),
)  # fmt: skip
_COUNTERS: Final[tuple[Reading, ...]] = (
    ("relay_events", "Events published.", lambda of: of.events),
    ("relay_transactions", "Transactions committed.", lambda of: of.transactions),
    ("relay_interruptions", "Number of times the relay reconnected after a Kafka failure.", lambda of: of.interruptions),
)  # fmt: skip


class RelayCollector(Collector):
    """Prometheus collector that reports the relay's status."""

    def __init__(self, progress: RelayStatus) -> None:
        self._progress = progress

    def collect(self) -> Iterator[Metric]:
        for name, documentation, read in _GAUGES:
            yield GaugeMetricFamily(f"tallystick_{name}", documentation, read(self._progress))
        for name, documentation, read in _COUNTERS:
            yield CounterMetricFamily(f"tallystick_{name}", documentation, read(self._progress))


class RelayHttpServer:
    """The relay's HTTP server for health checks and metrics."""

    def __init__(
        self, progress: RelayStatus, listen: str, newest: Callable[[], Awaitable[AsOf]]
    ) -> None:
        """Create the server. `listen` is `HOST:PORT`, or empty to disable it. `newest` fetches the
        latest block from the books database, which a blocked relay does not poll.
        """
        self._progress = progress
        self._newest = newest
        self._listen = listen
        self._registry = CollectorRegistry()
        self._registry.register(RelayCollector(progress))
        ProcessMetrics(self._registry)
        self._runner: web.AppRunner | None = None

    @property
    def address(self) -> str:
        return f"http://{self._listen}" if self._listen else ""

    def app(self) -> web.Application:
        """Return the application that serves health checks and metrics."""
        app = web.Application()
        app.add_routes(
            [
                web.get("/healthz", self._healthz),
                web.get("/readyz", self._readyz),
                web.get("/metrics", self._metrics),
            ]
        )
        return app

    async def start(self) -> None:
        """Start listening. Raise `OperationalError` if the address cannot be bound."""
        if not self._listen:
            return
        self._runner = web.AppRunner(self.app(), access_log=None)
        await self._runner.setup()
        host, _, port = self._listen.rpartition(":")
        try:
            await web.TCPSite(self._runner, host.strip("[]"), int(port)).start()
        except OSError as error:
            raise OperationalError(f"listen: {self._listen}: {error.strerror}") from None

    async def stop(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()

    async def _healthz(self, _: web.Request) -> web.Response:
        return web.json_response({"status": "ok"})

    async def _readyz(self, _: web.Request) -> web.Response:
        """Respond with 200 while the relay is publishing, or 503 with the reason while it is
        blocked.
        """
        progress = await self._seen()
        document = {
            "ready": not progress.waits,
            "missing": [progress.waits] if progress.waits else [],
            "published": str(progress.published),
            "lag_blocks": progress.lag_blocks,
            "lag_ms": progress.lag_ms,
        }
        return web.json_response(document, status=503 if progress.waits else 200)

    async def _metrics(self, _: web.Request) -> web.Response:
        await self._seen()
        return web.Response(body=generate_latest(self._registry), content_type="text/plain")

    async def _seen(self) -> RelayStatus:
        """Return the relay's status, updated with the latest block if the books database is
        reachable.
        """
        with suppress(OperationalError, Refused):
            self._progress.see(await self._newest())
        return self._progress
