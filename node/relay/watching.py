"""Where people and Prometheus look how a relay goes: `/healthz`, `/readyz` and `/metrics` over plain HTTP. No payment is told there."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Final

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallystick.network.wire.faults import OperationalError, Refused
from tallystick.node.books.views import AsOf
from tallystick.node.relay.relaying import Progress
from tallystick.node.runtime.process_metrics import ProcessMetrics

Reading = tuple[str, str, Callable[[Progress], float]]

_GAUGES: Final[tuple[Reading, ...]] = (
    ("relay_publishes", "1 while events go on to the topic, 0 while the relay waits.", lambda of: not of.waits),
    ("relay_height", "Every event up to this block is in the topic.", lambda of: of.published.height),
    ("relay_lag_blocks", "Blocks that the books have and the topic has not.", lambda of: of.lag_blocks),
    ("relay_lag_seconds", "By how much the topic's newest block is older than the books'.", lambda of: of.lag_ms / 1000),
)  # fmt: skip
_COUNTERS: Final[tuple[Reading, ...]] = (
    ("relay_events", "Events published.", lambda of: of.events),
    ("relay_transactions", "Transactions committed.", lambda of: of.transactions),
    ("relay_interruptions", "Times that Kafka failed and the relay began anew.", lambda of: of.interruptions),
)  # fmt: skip


class Meters(Collector):
    """Reads the progress when somebody scrapes."""

    def __init__(self, progress: Progress) -> None:
        self._progress = progress

    def collect(self) -> Iterator[Metric]:
        for name, documentation, read in _GAUGES:
            yield GaugeMetricFamily(f"tallystick_{name}", documentation, read(self._progress))
        for name, documentation, read in _COUNTERS:
            yield CounterMetricFamily(f"tallystick_{name}", documentation, read(self._progress))


class Door:
    """The address."""

    def __init__(
        self, progress: Progress, listen: str, newest: Callable[[], Awaitable[AsOf]]
    ) -> None:
        """`listen`: `HOST:PORT`, or empty for none. `newest` asks the books how far they are, since a relay that waits does not."""
        self._progress = progress
        self._newest = newest
        self._listen = listen
        self._registry = CollectorRegistry()
        self._registry.register(Meters(progress))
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
        """Listen. `OperationalError` if the address cannot be had."""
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
        """200 while events go on, 503 with the reason while the relay waits."""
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

    async def _seen(self) -> Progress:
        """The progress, with the books' height of now if their database answers."""
        with suppress(OperationalError, Refused):
            self._progress.see(await self._newest())
        return self._progress
