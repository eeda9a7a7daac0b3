"""Process metrics that every server exports: memory, CPU time, open files and start time.

The default collector of prometheus_client exports nothing if /proc/stat is missing, as it is under
systemd's ProcSubset=pid.
"""

import time
from collections.abc import Iterable

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import GaugeMetricFamily, Metric

from tallystick.common.process_limits import read_free_memory_bytes


class ProcessMetrics(ProcessCollector):
    """Collector for the standard Prometheus `process_…` metrics, and for the free memory."""

    def __init__(self, registry: CollectorRegistry) -> None:
        super().__init__(registry=registry)

    def collect(self) -> Iterable[Metric]:
        free_memory = GaugeMetricFamily(
            "tallystick_memory_free_bytes",
            "Memory left below the service's limit, or else the machine's size.",
            value=read_free_memory_bytes(),
        )
        return [*super().collect(), free_memory]

    def _boot_time(self) -> float:
        """Return the machine's boot time as a Unix timestamp, without reading /proc/stat."""
        return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
