"""Estimates the days until a node's disk is full or its memory limit is reached.

The estimate is a least-squares line through the node's readings, as in `alerts.capacity_alerts`.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path
from statistics import linear_regression
from typing import Final

from tallystick.common.time_units import DAY_MS
from tallystick.deploy.doctor.findings import (
    Finding,
    ok_finding,
    unchecked_finding,
    warning_finding,
)
from tallystick.node.runtime.capacity_log import READINGS_MIN, WARNING_DAYS, load_readings

HORIZON_DAYS: Final = 3_650
"""The longest estimate that is reported."""

_DISK_REMEDY: Final = "enlarge the disk, or prune old blocks to another one ([storage] archive)"
_MEMORY_REMEDY: Final = "raise MemoryHigh= and MemoryMax= with `systemctl edit`, or the pod's limit"


def diagnose_capacity(data_folder: Path) -> Iterator[Finding]:
    try:
        readings = load_readings(data_folder)
    except OSError as error:
        yield unchecked_finding("forecasts", str(error), "run this as root or as the node's user")
        return
    disk = {reading.time_ms: reading.disk_free_bytes for reading in readings}
    memory = {
        reading.time_ms: reading.memory_free_bytes
        for reading in readings
        if reading.memory_free_bytes is not None
    }
    yield _check_trend("disk forecast", disk, _DISK_REMEDY)
    yield _check_trend("memory forecast", memory, _MEMORY_REMEDY)


def _check_trend(subject: str, free_bytes_by_time_ms: Mapping[int, int], remedy: str) -> Finding:
    if len(free_bytes_by_time_ms) < READINGS_MIN:
        return ok_finding(subject, "none yet; check again when the node has run for two days")
    days = [time_ms / DAY_MS for time_ms in free_bytes_by_time_ms]
    free_mb = [free_bytes / 1e6 for free_bytes in free_bytes_by_time_ms.values()]
    daily_mb = -linear_regression(days, free_mb).slope
    left_mb = free_mb[-1]
    if not left_mb:
        return warning_finding(subject, "the limit has been reached", remedy)
    if daily_mb * HORIZON_DAYS < left_mb:
        return ok_finding(subject, f"{left_mb:,.0f} MB are free, enough for over ten years")
    days_left = left_mb / daily_mb
    summary = f"{left_mb:,.0f} MB last about {days_left:,.0f} days, at {daily_mb:,.1f} MB a day"
    if days_left < WARNING_DAYS:
        return warning_finding(subject, summary, remedy)
    return ok_finding(subject, summary)
