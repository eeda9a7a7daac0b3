"""The relay's monitoring endpoints over plain HTTP: `/healthz`, `/readyz` and `/metrics`. They
expose no payment data.
"""

from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallystick.server.http.health_server import HealthServer
from tallystick.services.database.view_models import AsOf
from tallystick.services.relay.publisher import RelayStatus

Reading = tuple[str, str, Callable[[RelayStatus], float]]

_GAUGES: Final[tuple[Reading, ...]] = (
    (
        "relay_publishes",
        "1 while the relay is publishing or standing by, 0 while it is blocked.",
        lambda of: not of.blocked_reason,
    ),
    ("relay_standby", "1 while the relay is standing by.", lambda of: of.is_standby),
    (
        "relay_height",
        "Height up to which all events have been published.",
        lambda of: of.published.height,
    ),
    (
        "relay_lag_blocks",
        "Blocks in the books database that have not been published yet.",
        lambda of: of.lag_blocks,
    ),
    (
        "relay_lag_seconds",
        "Time between the last published block and the latest block in the books database.",
        lambda of: of.lag_ms / 1000,
    ),
)
_COUNTERS: Final[tuple[Reading, ...]] = (
    ("relay_events", "Events published.", lambda of: of.events),
    ("relay_transactions", "Transactions committed.", lambda of: of.transactions),
    (
        "relay_interruptions",
        "Number of times the relay reconnected after a Kafka failure.",
        lambda of: of.interruptions,
    ),
)


class RelayCollector(Collector):
    """Prometheus collector that reports the relay's status."""

    def __init__(self, progress: RelayStatus) -> None:
        self._progress = progress

    def collect(self) -> Iterator[Metric]:
        for name, documentation, read in _GAUGES:
            yield GaugeMetricFamily(f"tallystick_{name}", documentation, read(self._progress))
        for name, documentation, read in _COUNTERS:
            yield CounterMetricFamily(f"tallystick_{name}", documentation, read(self._progress))


class RelayHttpServer(HealthServer):
    """The relay's HTTP server for health checks and metrics."""

    def __init__(
        self, progress: RelayStatus, listen: str, read_latest_block: Callable[[], Awaitable[AsOf]]
    ) -> None:
        """Create the relay's monitoring server.

        `listen` is `HOST:PORT`, or empty to disable it. `read_latest_block` fetches the latest
        block from the books database, which a blocked relay does not poll.
        """
        super().__init__(listen, RelayCollector(progress))
        self._progress = progress
        self._read_latest_block = read_latest_block

    def check_readiness(self) -> tuple[list[str], dict[str, object]]:
        """Return why publishing is blocked, if it is, and the relay's position and lag."""
        status = self._progress
        return [status.blocked_reason] if status.blocked_reason else [], {
            "published": str(status.published),
            "lag_blocks": status.lag_blocks,
            "lag_ms": status.lag_ms,
            "standby": status.is_standby,
        }

    async def refresh(self) -> None:
        """Update the status with the latest block in the books database."""
        self._progress.record_latest_block(await self._read_latest_block())
