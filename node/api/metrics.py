"""Counts requests and transactions, and shows the node's status, for Prometheus. Labels are routes and codes, never
clients' data."""

from collections.abc import Callable, Iterator

from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry, Counter, Histogram
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api.ports import StatusView
from tallystick.server.http.content_negotiation import OPEN_METRICS, prefers_open_metrics

_SECONDS = (0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


def metrics_answer(request: web.Request, registry: CollectorRegistry) -> web.Response:
    """Return all metrics: in OpenMetrics for whoever accepts that, else in the older text format."""
    encode, kind = choose_encoder(OPEN_METRICS if prefers_open_metrics(request.headers) else "")
    return web.Response(body=encode(registry), headers={hdrs.CONTENT_TYPE: kind})


class RequestMeters:
    """Counts requests and measures their time."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.requests = Counter(
            "tallystick_http_requests",
            "Requests answered.",
            ("route", "status"),
            registry=registry,
        )
        self.seconds = Histogram(
            "tallystick_http_seconds",
            "Seconds from request head to answer.",
            ("route",),
            buckets=_SECONDS,
            registry=registry,
        )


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
