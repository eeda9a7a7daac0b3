"""Counts requests and transactions, and shows the node's status, for Prometheus. Labels are routes and codes, never
clients' data."""

from collections.abc import Callable, Iterator

from prometheus_client import CollectorRegistry, Counter
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api.ports import StatusView
from tallystick.server.http.metrics import RequestMeters


class Meters(RequestMeters):
    """Also counts submitted transactions."""

    def __init__(self, registry: CollectorRegistry) -> None:
        super().__init__(registry)
        self.transactions = Counter(
            "tallystick_submitted_transactions",
            "Transactions submitted here, by the state reached or the reason given.",
            ("state", "reason"),
            registry=registry,
        )
        # Shown from the start on: Prometheus sees no growth in a counter that begins with the first refusals.
        self.transactions.labels("refused", RejectReason.OVERLOADED.code)


class NodeGauges(Collector):
    """Shows the node's status as metrics, read when they are scraped, so that nothing is counted twice."""

    def __init__(self, status: Callable[[], StatusView], now_ms: Callable[[], int]) -> None:
        self._status = status
        self._now_ms = now_ms

    def describe(self) -> Iterator[GaugeMetricFamily]:
        """Return nothing, because the node may not have started when this is registered."""
        return iter(())

    def collect(self) -> Iterator[GaugeMetricFamily]:
        status = self._status()
        for name, meaning, value in (
            ("height", "Certified height.", status.height),
            ("first_height", "First block that is here.", status.first),
            ("view", "View of the consensus.", status.view),
            ("pool_transactions", "Transactions that wait to be ordered.", status.pool_size),
            ("blocks_in_flight", "Proposals that are not yet certified.", status.in_flight),
            ("peers_up", "Peers with an authenticated session.", len(status.peers_up)),
            ("block_age_seconds", "Age of the newest block.", self._block_age_s(status)),
            (
                "halted",
                "1 after a broken invariant or a safety alarm.",
                int(status.halted is not None),
            ),
        ):
            yield GaugeMetricFamily(f"tallystick_{name}", meaning, value=value)

    def _block_age_s(self, status: StatusView) -> float:
        return max(0, self._now_ms() - status.block_time_ms) / 1000
