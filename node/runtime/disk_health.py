"""Monitors a node's disk: synced write latency, free space, and whether the data folder is
writable.

A slow disk does not stop a node, and a full disk stops it only at the next write. Both are reported
early so that operators can find the cause. This module defines the thresholds. `node.api` reports
problems and redirects work to other nodes, and `event_loop` halts when a write fails.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Final

import structlog

from tallystick.node.runtime.capacity_log import CapacityLog

SLOW_SECONDS: Final = 1.0
"""Median write latency at which the disk is reported as slow, 100 times that of a healthy disk.
Each payment waits for several writes.
"""
STUCK_SECONDS: Final = 3.0
"""Duration at which a single write is reported as stuck. Contention with other workloads does not
cause delays this long.
"""
SAMPLED_WRITES: Final = 16
"""Number of recent writes used for the median."""
RECENT_SECONDS: Final = 60.0
"""Writes older than this are ignored."""
FREE_BYTES_MIN: Final = 2 * 1024 * 1024
"""Free space below which the disk is reported as full. This is half of what LevelDB's next log
needs, so a halt is imminent.
"""
CHECK_INTERVAL_SECONDS: Final = 5.0
"""Interval between checks of the data folder."""

_log = structlog.get_logger("disk")


class DiskHealth:
    """Health monitor for the disk of one data folder. The writer thread reports its writes, a
    background thread checks the folder, and any thread may read the status.
    """

    def __init__(self, folder: Path, steady_s: Callable[[], float] = time.monotonic) -> None:
        self._folder = folder
        self._steady_s = steady_s
        self._writes: deque[tuple[float, float]] = deque(maxlen=SAMPLED_WRITES)
        """Recent writes as (end time, duration), in seconds."""
        self._write_started_s: float | None = None
        self._folder_problem: str | None = None
        self._reported: tuple[str, ...] = ()
        self._stopping = threading.Event()
        self.free_bytes = 0
        """Free disk space available to this process at the last check."""

    # Called by the writer -----------------------------------------------------------------------

    def begin_write(self) -> None:
        """Record the start of a write. Called by the disk writer."""
        self._write_started_s = self._steady_s()

    def end_write(self) -> None:
        """Record that the current write is durable. Called by the disk writer."""
        now_s = self._steady_s()
        started_s = self._write_started_s
        if started_s is not None:
            self._writes.append((now_s, now_s - started_s))
        self._write_started_s = None

    # Folder checks

    async def start(self) -> None:
        """Start checking the folder periodically, on a separate thread so that a hung disk cannot
        block the event loop.
        """
        threading.Thread(target=self._monitor, name="disk-health", daemon=True).start()

    async def stop(self) -> None:
        self._stopping.set()

    def _monitor(self) -> None:
        capacity_log = CapacityLog(self._folder, self._steady_s())
        while not self._stopping.is_set():
            self.check()
            capacity_log.record_if_due(self._steady_s(), self.free_bytes)
            self._stopping.wait(CHECK_INTERVAL_SECONDS)

    def check(self) -> None:
        """Check the folder once, and log when a disk problem starts or ends."""
        problem, detail = self._find_folder_problem()
        if problem is not None and problem != self._folder_problem:
            _log.warning(problem, folder=str(self._folder), why=detail)
        self._folder_problem = problem
        problems = self.list_problems()
        if bool(problems) != bool(self._reported):
            if problems:
                _log.warning("disk trouble", sentences=problems)
            else:
                _log.info("the disk is well again")
        self._reported = problems

    def _find_folder_problem(self) -> tuple[str | None, str]:
        """Return a fixed cause for the public `/readyz`, if any, and a detail for the log."""
        try:
            stats = os.statvfs(self._folder)
        except OSError as error:
            return "the data folder cannot be read", str(error.strerror)
        self.free_bytes = stats.f_bavail * stats.f_frsize
        if not os.access(self._folder, os.W_OK | os.X_OK):
            return "the data folder is not writable by this node's user", "access denied"
        if self.free_bytes < FREE_BYTES_MIN:
            return "the disk of the data folder is full", f"{self.free_bytes // 1024} kB free"
        return None, ""

    # Status

    def write_latency_s(self) -> float:
        """Return the current synced write latency: the median of recent writes, or the age of the
        write in progress if that is greater.
        """
        now_s = self._steady_s()
        started_s = self._write_started_s
        durations = [
            duration_s
            for ended_s, duration_s in tuple(self._writes)
            if now_s - ended_s < RECENT_SECONDS
        ]
        median_s = median(durations) if durations else 0.0
        return max(median_s, 0.0 if started_s is None else now_s - started_s)

    def list_problems(self) -> tuple[str, ...]:
        """Return a message for each current disk problem, or an empty tuple if the disk is healthy.
        Performs no I/O.
        """
        now_s = self._steady_s()
        started_s = self._write_started_s
        problems: list[str] = []
        if started_s is not None and now_s - started_s >= STUCK_SECONDS:
            problems.append(
                f"this node's disk is slow: a write has taken {now_s - started_s:.1f} s so far"
            )
        elif len(self._writes) == SAMPLED_WRITES and self.write_latency_s() >= SLOW_SECONDS:
            problems.append(
                f"this node's disk is slow: a write takes {self.write_latency_s():.1f} s"
            )
        if self._folder_problem is not None:
            problems.append(self._folder_problem)
        return tuple(problems)
