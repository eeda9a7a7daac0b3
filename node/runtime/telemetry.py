"""A node's Prometheus registry and JSON logging setup. Neither adds any per-transaction cost.

Values that the core already tracks are read at scrape time (`watch`), and only the rest are counted
here. Block statistics come from the core's trace events that have `settled` (int) and `rejected`
({code: int}) fields.
"""

from collections.abc import Callable, Iterator, Mapping

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Histogram,
)
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallystick.node.core.effects import TraceEvent
from tallystick.node.runtime.disk_writer import GroupCommit
from tallystick.node.runtime.leader_metrics import LeaderMetrics
from tallystick.node.runtime.signature_workers import CheckCounters
from tallystick.server.process.log_setup import LOG
from tallystick.server.process.metrics import ProcessMetrics

Reading = float | Mapping[str, float]
"""A metric value: one number, or one number per label value."""

_SYNC_BUCKETS = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 2.0)


class Telemetry:
    """The metrics of one node. Each instance has its own registry, so tests can run several nodes
    in one process.
    """

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self._scrape_collector = _ScrapeTimeCollector()
        self.registry.register(self._scrape_collector)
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
        self._leaders = LeaderMetrics(self.registry)
        self._batches_written = self._counter("batches", "Write batches persisted to disk.")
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
        self._scrape_collector.add(f"tallystick_{name}", documentation, read, label, kind)

    def register_signature_metrics(self, counters: CheckCounters) -> None:
        """Register the signature check counters, which the benchmark uses as its baseline."""
        metrics = (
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
        )
        for name, documentation, read in metrics:
            self.watch(name, documentation, read, kind="counter")

    def on_trace(self, event: TraceEvent) -> None:
        """Count the transactions, terms and complaints that a trace event reports."""
        self._leaders.on_trace(event)
        settled = event.facts.get("settled")
        if isinstance(settled, int):
            self._settled.inc(settled)
        rejected = event.facts.get("rejected")
        if rejected and isinstance(rejected, Mapping):
            for code, count in rejected.items():
                self._rejected.labels(str(code)).inc(count)

    def on_written(self, commit: GroupCommit) -> None:
        self._batches_written.inc(len(commit.tokens))
        self._syncs.observe(commit.sync_seconds)

    def _counter(self, name: str, documentation: str) -> Counter:
        return Counter(f"tallystick_{name}", documentation, registry=self.registry)


class _ScrapeTimeCollector(Collector):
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
                for label_value, number in reading.items():
                    family.add_metric([label_value], number)
            else:
                family.add_metric([], reading)
            yield family
