"""What the hub's metrics tell: how much came, how it ended, and what waits too long."""

from collections.abc import Callable

from prometheus_client import CollectorRegistry, Counter, Gauge

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database import Database
from tallystick.services.iso import store


class Watch:
    """The metrics of one hub."""

    def __init__(
        self, registry: CollectorRegistry, database: Database, now_ms: Callable[[], int]
    ) -> None:
        self._database = database
        self._now_ms = now_ms
        self.answers = Counter(
            "tallystick_iso_answers",
            "Answers given, by status.",
            ["status"],
            registry=registry,
        )
        self.refused_files = Counter(
            "tallystick_iso_refused_files",
            "Files and requests of which nothing was taken.",
            registry=registry,
        )
        self._waiting = Gauge(
            "tallystick_iso_waiting", "Messages without their final answer.", registry=registry
        )
        self._oldest_s = Gauge(
            "tallystick_iso_oldest_seconds",
            "For how long the oldest of them has waited.",
            registry=registry,
        )
        for status in ("ACSC", "RJCT", "PDNG"):
            self.answers.labels(status)

    async def look(self) -> None:
        """Count what waits now. Without a database the last numbers stay."""
        try:
            count, since_ms = await self._database.read(store.waiting)
        except OperationalError:
            return
        self._waiting.set(count)
        self._oldest_s.set(0 if since_ms is None else (self._now_ms() - since_ms) / 1_000)
