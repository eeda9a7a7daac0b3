"""Measures elapsed time, and the CPU time of this process and all its descendants."""

import os
import resource
import time
from contextlib import suppress
from typing import Final

from localnet.process_usage import list_process_tree
from localnet.waiting import wait_until

QUIET_WINDOW_S: Final = 0.1
QUIET_CORES: Final = 0.35
"""Servers that use less during a window have finished their work. Idle ones use about 0.15."""


class Stopwatch:
    """Times a `with` block. The CPU time includes the work that the block leaves to the servers,
    such as indexing.
    """

    def __init__(self) -> None:
        self.elapsed_ms = self.cpu_ms = 0.0

    def __enter__(self) -> None:
        self._pids = list_process_tree(os.getpid())
        self._wait_until_quiet()
        self._start_cpu_s, self._start_s = self._read_cpu_s(), time.perf_counter()

    def __exit__(self, *_error: object) -> None:
        self.elapsed_ms = 1_000 * (time.perf_counter() - self._start_s)
        self.cpu_ms = 1_000 * (self._wait_until_quiet() - self._start_cpu_s)

    def _wait_until_quiet(self) -> float:
        """Return the CPU seconds at the start of the first quiet window."""

        def watch_window() -> float | None:
            start_s = self._read_cpu_s()
            time.sleep(QUIET_WINDOW_S)
            return start_s if self._read_cpu_s() - start_s < QUIET_CORES * QUIET_WINDOW_S else None

        return wait_until(watch_window, "the servers stay busy", interval_s=0)

    def _read_cpu_s(self) -> float:
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        total_s = ended.ru_utime + ended.ru_stime
        for pid in self._pids:
            with suppress(OSError):  # the process has exited
                # Linux's `clock_getcpuclockid`, which Python lacks. /proc counts in steps of 10 ms.
                total_s += time.clock_gettime(~pid << 3 | 2)
        return total_s
