"""Prometheus metrics of the gateway: responses by status, rejected files and pending messages."""

from collections.abc import Callable

from prometheus_client import CollectorRegistry, Counter, Gauge

from tallystick.network.wire.errors import OperationalError
from tallystick.services.db.connections import Database
from tallystick.services.iso.store import message_store


class GatewayMetrics:
    """The gateway's Prometheus metrics."""

    def __init__(
        self, registry: CollectorRegistry, database: Database, now_ms: Callable[[], int]
    ) -> None:
        self._database = database
        self._now_ms = now_ms
        self.responses = Counter(
            "tallystick_iso_answers",
            "Responses sent, by status.",
            ["status"],
            registry=registry,
        )
        self.refused_files = Counter(
            "tallystick_iso_refused_files",
            "Files and requests that were rejected as a whole.",
            registry=registry,
        )
        self._waiting = Gauge(
            "tallystick_iso_waiting", "Messages that have no final response yet.", registry=registry
        )
        self._oldest_s = Gauge(
            "tallystick_iso_oldest_seconds",
            "Age of the oldest message that has no final response yet.",
            registry=registry,
        )
        for status in ("ACSC", "RJCT", "PDNG"):
            self.responses.labels(status)

    async def refresh(self) -> None:
        """Refresh the gauges of pending messages, keeping their values if the database is
        unavailable.
        """
        try:
            count, since_ms = await self._database.read(message_store.read_backlog)
        except OperationalError:
            return
        self._waiting.set(count)
        self._oldest_s.set(0 if since_ms is None else (self._now_ms() - since_ms) / 1_000)
