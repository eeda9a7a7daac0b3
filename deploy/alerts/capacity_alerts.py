"""Alerts that warn before a server runs out of disk space or memory."""

from typing import Final

from tallystick.common.time_units import DAY_S
from tallystick.deploy.alerts.alert_rule import AlertRule, Severity
from tallystick.node.runtime.capacity_log import (
    INTERVAL_S,
    READINGS_MIN,
    WARM_UP_S,
    WARNING_DAYS,
    WINDOW_DAYS,
)

_IS_WARM: Final = f"time() - process_start_time_seconds > {WARM_UP_S}"
_DAYS_LEFT: Final = 'At the past week\'s rate, about {{ $value | printf "%.0f" }} days remain.'


def _build_forecast_query(metric: str, condition: str = "") -> str:
    """Return a PromQL expression for the days until `metric` reaches 0, if they are too few.

    Only samples that meet `condition` count for the trend. A pod's address changes with each
    restart, so the series are combined by server name.
    """
    by_server = "min by (namespace, network, node)"
    samples = f"{metric} and {condition}" if condition else metric
    readings = f"({by_server} ({samples}))[{WINDOW_DAYS}d:{INTERVAL_S}s]"
    days_left = f"{by_server} ({metric}) / (-deriv({readings}) > 0) / {DAY_S}"
    return f"{days_left} < {WARNING_DAYS} and count_over_time({readings}) >= {READINGS_MIN}"


CAPACITY_ALERTS: Final = (
    AlertRule(
        "DiskRunsOut",
        Severity.TICKET,
        _build_forecast_query("tallystick_disk_free_bytes"),
        INTERVAL_S,
        "The disk of {{ $labels.node }} will be full within a month",
        f"{_DAYS_LEFT} Enlarge the disk, or prune a node's old blocks to another one.",
    ),
    AlertRule(
        "MemoryLow",
        Severity.TICKET,
        "tallystick_memory_free_bytes < process_resident_memory_bytes / 4",
        600,
        "{{ $labels.node }} uses more than 80% of its memory limit",
        "A node's state grows quickly while many payments are held or queued. Raise the limit.",
    ),
    AlertRule(
        "MemoryRunsOut",
        Severity.TICKET,
        _build_forecast_query("tallystick_memory_free_bytes", _IS_WARM),
        INTERVAL_S,
        "{{ $labels.node }} will reach its memory limit within a month",
        f"{_DAYS_LEFT} Raise MemoryHigh= and MemoryMax= in its unit, or its pod's memory limit.",
    ),
)
