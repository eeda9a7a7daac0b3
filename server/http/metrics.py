"""Prometheus metrics of HTTP requests, and the response to `/metrics`."""

from functools import cache

from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry, Counter, Histogram
from prometheus_client.exposition import choose_encoder

from tallystick.server.auth.tokens import Scope
from tallystick.server.http.content_negotiation import OPEN_METRICS, prefers_open_metrics

_SECONDS = (0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


def metrics_response(request: web.Request, registry: CollectorRegistry) -> web.Response:
    """Return the `/metrics` response, in OpenMetrics format if the client accepts it and in the
    Prometheus text format otherwise.
    """
    encode, content_type = choose_encoder(
        OPEN_METRICS if prefers_open_metrics(request.headers) else ""
    )
    return web.Response(body=encode(registry), headers={hdrs.CONTENT_TYPE: content_type})


class RequestMetrics:
    """Prometheus metrics for HTTP request counts and latency."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.requests = Counter(
            "tallystick_http_requests",
            "HTTP requests by route and response status.",
            ("route", "status"),
            registry=registry,
        )
        self.seconds = Histogram(
            "tallystick_http_seconds",
            "Seconds from receiving the request headers to the response.",
            ("route",),
            buckets=_SECONDS,
            registry=registry,
        )
        # `labels` validates its arguments and takes a lock on every call.
        self.request_series = cache(self.requests.labels)
        """Returns the series of `requests` for a route and a status."""
        self.latency_series = cache(self.seconds.labels)
        """Returns the series of `seconds` for a route."""


METRICS_READERS = frozenset({Scope.READ_ALL, Scope.READ_METRICS})
METRICS_MEDIA_TYPES = ("text/plain", "application/openmetrics-text")
