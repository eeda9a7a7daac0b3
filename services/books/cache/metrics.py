"""What the cache did, for Prometheus."""

from prometheus_client import CollectorRegistry, Counter


class CacheMeters:
    """The counters of one server."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.answers = Counter(
            "tallystick_books_cache_answers",
            "Questions that may be kept, by where their answer came from: memory, redis or database.",
            ("source",),
            registry=registry,
        )
        self.refused = Counter(
            "tallystick_books_cache_refused",
            "Entries in Redis that these books did not write, or not under that name.",
            registry=registry,
        )
        self.errors = Counter(
            "tallystick_books_cache_errors",
            "Times that Redis did not answer as it should.",
            registry=registry,
        )
        self.dropped = Counter(
            "tallystick_books_cache_dropped",
            "Entries that were not written to Redis, because it was slow or away.",
            registry=registry,
        )
