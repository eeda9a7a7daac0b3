"""Prometheus metrics of the gateway: responses by status, rejected files and pending messages."""

from collections.abc import Callable
from contextlib import suppress

from prometheus_client import CollectorRegistry, Counter, Gauge

from tallystick.network.wire.errors import OperationalError
from tallystick.services.db.connections import Database
from tallystick.services.iso.store import message_store, outbox_store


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
        self._outbox = Gauge(
            "tallystick_iso_outbox_messages",
            "Messages that the payment hub has not acknowledged.",
            registry=registry,
        )
        self._outbox_oldest_s = Gauge(
            "tallystick_iso_outbox_oldest_seconds",
            "Age of the oldest message that the payment hub has not acknowledged.",
            registry=registry,
        )
        for status in ("ACSC", "RJCT", "PDNG"):
            self.responses.labels(status)

    async def refresh(self) -> None:
        """Refresh the gauges of pending messages, keeping their values if the database is
        unavailable.
        """
        backlogs = (
            (message_store.read_backlog, self._waiting, self._oldest_s),
            (outbox_store.read_backlog, self._outbox, self._outbox_oldest_s),
        )
        with suppress(OperationalError):
            for read_backlog, size, age_s in backlogs:
                count, since_ms = await self._database.read(read_backlog)
                size.set(count)
                age_s.set(0 if since_ms is None else (self._now_ms() - since_ms) / 1_000)
