"""Prometheus metrics for the query cache."""

from prometheus_client import CollectorRegistry, Counter


class CacheMetrics:
    """The Prometheus counters of one server's query cache."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.answers = Counter(
            "tallystick_books_cache_answers",
            "Cacheable queries, by the source of the result: memory, redis or database.",
            ("source",),
            registry=registry,
        )
        self.refused = Counter(
            "tallystick_books_cache_refused",
            "Redis entries that were rejected because this service did not write them under "
            "that key.",
            registry=registry,
        )
        self.errors = Counter(
            "tallystick_books_cache_errors",
            "Redis operations that failed or timed out.",
            registry=registry,
        )
        self.dropped = Counter(
            "tallystick_books_cache_dropped",
            "Entries that were not written to Redis because it was slow or unavailable.",
            registry=registry,
        )
