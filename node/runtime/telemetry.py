"""A node's Prometheus registry and JSON logging setup. Neither adds any per-transaction cost.

Values that the core already tracks are read at scrape time (`watch`), and only the rest are counted
here. Block statistics come from the core's trace events that have `settled` (int) and `rejected`
({code: int}) fields.
"""

import logging
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from types import TracebackType
from typing import TextIO, cast

import structlog
from prometheus_client import (
    CollectorRegistry,
    Counter,
    Histogram,
    generate_latest,
)
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallystick.node.core.effects import TraceEvent
from tallystick.node.runtime.disk_writer import Written
from tallystick.node.runtime.signature_workers import CheckCounters
from tallystick.server.process.log_redaction import plain
from tallystick.server.process.log_writer import LogOutput
from tallystick.server.process.metrics import ProcessMetrics

Reading = float | Mapping[str, float]
"""A metric value: one number, or one number per label value."""

_SYNC_BUCKETS = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 2.0)


LOG = LogOutput()
"""The log stream on standard error, shared by all nodes in the process."""


class Telemetry:
    """The metrics of one node. Each instance has its own registry, so tests can run several nodes
    in one process.
    """

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self._pulled = _Pulled()
        self.registry.register(self._pulled)
        ProcessMetrics(self.registry)
        self._settled = self._counter("settled", "Transactions settled in certified blocks.")
        self._rejected = Counter(
            "tallystick_rejected",
            "Transactions rejected in certified blocks, by reason.",
            ["reason"],
            registry=self.registry,
        )
        self.watch(
            "log_lines_dropped",
            "Log lines dropped because the output was slow or failed.",
            lambda: LOG.dropped,
            kind="counter",
        )
        self._written = self._counter("batches", "Write batches persisted to disk.")
        self._syncs = Histogram(
            "tallystick_sync_seconds",
            "Duration of one synced group commit (database and double-sign guard).",
            buckets=_SYNC_BUCKETS,
            registry=self.registry,
        )

    def watch(
        self,
        name: str,
        documentation: str,
        read: Callable[[], Reading],
        label: str = "",
        kind: str = "gauge",
    ) -> None:
        """Register a metric whose value is read at scrape time. `kind` is "gauge" or "counter". If
        `label` is given, `read` returns a number for each label value.
        """
        self._pulled.add(f"tallystick_{name}", documentation, read, label, kind)

    def watch_checks(self, counters: CheckCounters) -> None:
        """Register the signature check counters, which the benchmark uses as its baseline."""
        for name, documentation, read in (
            ("checked", "Transactions checked.", lambda: counters.checked_total),
            (
                "check_cpu_seconds",
                "CPU time spent checking transactions.",
                lambda: counters.check_cpu_seconds,
            ),
            (
                "sampled_signatures",
                "Signature verifications sampled for timing.",
                lambda: counters.sampled_total,
            ),
            (
                "sampled_signature_cpu_seconds",
                "CPU time of the sampled signature verifications.",
                lambda: counters.sampled_cpu_seconds,
            ),
        ):
            self.watch(name, documentation, read, kind="counter")

    def on_trace(self, event: TraceEvent) -> None:
        """Count the settled and rejected transactions in a block's trace event. Other events are
        ignored.
        """
        settled = event.facts.get("settled")
        if isinstance(settled, int):
            self._settled.inc(settled)
        rejected = event.facts.get("rejected")
        if isinstance(rejected, Mapping):
            for code, count in rejected.items():
                self._rejected.labels(str(code)).inc(count)

    def on_written(self, written: Written) -> None:
        self._written.inc(len(written.tokens))
        self._syncs.observe(written.sync_seconds)

    def exposition(self) -> bytes:
        """Return the text of `/metrics`."""
        return generate_latest(self.registry)

    def _counter(self, name: str, documentation: str) -> Counter:
        return Counter(f"tallystick_{name}", documentation, registry=self.registry)


class _Pulled(Collector):
    """Collector for metrics whose values are read at scrape time."""

    def __init__(self) -> None:
        self._sources: list[tuple[str, str, Callable[[], Reading], str, str]] = []

    def add(self, *source: *tuple[str, str, Callable[[], Reading], str, str]) -> None:
        self._sources.append(source)

    def collect(self) -> Iterator[Metric]:
        for name, documentation, read, label, kind in self._sources:
            family: CounterMetricFamily | GaugeMetricFamily
            labels = [label] if label else None
            if kind == "counter":
                family = CounterMetricFamily(name, documentation, labels=labels)
            else:
                family = GaugeMetricFamily(name, documentation, labels=labels)
            reading = read()
            if isinstance(reading, Mapping):
                for value, number in reading.items():
                    family.add_metric([value], number)
            else:
                family.add_metric([], reading)
            yield family


def configure_logging(node: str, level: str = "info", stream: TextIO | None = None) -> None:
    """Configure application and library logs as redacted JSON. They are written directly to
    `stream` if given, and otherwise to standard error through the non-blocking `LOG`.
    """
    threshold = logging.getLevelNamesMapping()[level.upper()]

    def named(
        logger: object, method: str, event: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        """Add the node name to events from threads that have no logging context."""
        event.setdefault("node", node)
        return event

    shared: list[structlog.typing.Processor] = [
        named,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.format_exc_info,
        _redacted,
    ]
    render = structlog.processors.JSONRenderer()
    target: TextIO | LogOutput = stream or LOG
    structlog.configure(
        processors=[structlog.contextvars.merge_contextvars, *shared, render],
        wrapper_class=structlog.make_filtering_bound_logger(threshold),
        logger_factory=structlog.WriteLoggerFactory(cast(TextIO, target)),
        cache_logger_on_first_use=False,
    )
    structlog.contextvars.bind_contextvars(node=node)
    handler = logging.StreamHandler(target)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[structlog.contextvars.merge_contextvars, *shared],
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, render],
        )
    )
    logging.captureWarnings(True)
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(max(threshold, logging.WARNING))
    if stream is None:
        _log_what_nobody_caught()


def _log_what_nobody_caught() -> None:
    """Log uncaught and unraisable exceptions as single JSON lines instead of Python's multi-line
    tracebacks.
    """
    log = structlog.get_logger("python")

    def ended(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        if not issubclass(kind, Exception):
            sys.__excepthook__(kind, error, trace)
            return
        log.critical("not caught", exc_info=(kind, error, trace))
        LOG.finish()

    def ended_thread(args: threading.ExceptHookArgs) -> None:
        if args.exc_value is not None:
            found = args.exc_type, args.exc_value, args.exc_traceback
            log.critical("not caught", thread=getattr(args.thread, "name", None), exc_info=found)

    def not_raised(args: "sys.UnraisableHookArgs") -> None:
        found = args.exc_type, args.exc_value, args.exc_traceback
        log.error(args.err_msg or "not raised", object=repr(args.object), exc_info=found)

    sys.excepthook, threading.excepthook, sys.unraisablehook = ended, ended_thread, not_raised


def _redacted(
    logger: object, method: str, event: structlog.typing.EventDict
) -> structlog.typing.EventDict:
    kept = {key: event.pop(key) for key in ("_record", "_from_structlog") if key in event}
    shown = plain(event)
    return {**shown, **kept} if isinstance(shown, dict) else kept
