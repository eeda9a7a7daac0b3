"""A clock that ignores machine pauses, for tests with short timeouts whose client and servers all
run in this process.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from io import FileIO
from time import monotonic
from typing import Final

import pytest

HEARTBEAT_S: Final = 0.01
GAP_S_MAX: Final = 0.03
"""The maximum time counted between two heartbeats. Anything longer is a pause, during which no
server in this process could have responded.
"""


class PauselessClock:
    """A clock that follows the monotonic clock while `beat` is called frequently, and stops
    otherwise. It also omits the time that its creator's thread waits for a processor.
    """

    def __init__(self) -> None:
        self._statistics = f"/proc/self/task/{threading.get_native_id()}/schedstat"
        self._run_delay_s = self._read_run_delay_s()
        self._last = monotonic(), monotonic(), 0.0
        """At the last heartbeat: the monotonic time, this clock's, and the time still to omit."""

    def __call__(self) -> float:
        return self._read_times()[1]

    def beat(self) -> None:
        earlier_s, self._run_delay_s = self._run_delay_s, self._read_run_delay_s()
        delay_s = max(self._run_delay_s - earlier_s, 0.0)
        now_s, clock_s, debt_s = self._read_times()
        self._last = now_s, clock_s, min(debt_s + delay_s, GAP_S_MAX)

    def _read_times(self) -> tuple[float, float, float]:
        (real_s, clock_s, debt_s), now_s = self._last, monotonic()
        step_s = min(now_s - real_s, GAP_S_MAX) - debt_s
        return now_s, clock_s + max(step_s, 0.0), max(-step_s, 0.0)

    def _read_run_delay_s(self) -> float:
        try:
            with FileIO(self._statistics) as file:
                return int(file.read().split()[1]) / 1e9
        except OSError:  # the kernel keeps no scheduler statistics
            return 0.0


@contextmanager
def ignore_process_pauses() -> Iterator[None]:
    """Patch `time.monotonic`, and therefore asyncio's timeouts, to exclude time during which this
    process was paused.
    """
    clock, stop_event = PauselessClock(), threading.Event()

    def run_heartbeat() -> None:
        while not stop_event.wait(HEARTBEAT_S):
            clock.beat()

    heartbeat_thread = threading.Thread(target=run_heartbeat, name="beats", daemon=True)
    heartbeat_thread.start()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "monotonic", clock)
            yield
    finally:
        stop_event.set()
        heartbeat_thread.join()
