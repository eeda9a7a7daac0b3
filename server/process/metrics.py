"""Process metrics that every server exports: memory, CPU time, open files and start time.

The default collector of prometheus_client exports nothing if /proc/stat is missing, as it is under
systemd's ProcSubset=pid.
"""

import time

from prometheus_client import CollectorRegistry, ProcessCollector


class ProcessMetrics(ProcessCollector):
    """Collector for the standard Prometheus `process_…` metrics."""

    def __init__(self, registry: CollectorRegistry) -> None:
        super().__init__(registry=registry)

    def _boot_time(self) -> float:
        """Return the machine's boot time as a Unix timestamp, without reading /proc/stat."""
        return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
