"""A clock that ignores machine pauses, for tests with short timeouts whose client and servers all
run in this process.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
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
    otherwise.
    """

    def __init__(self) -> None:
        self._last = monotonic(), monotonic()
        """The monotonic time and this clock's time at the last heartbeat."""

    def __call__(self) -> float:
        return self._read_times()[1]

    def beat(self) -> None:
        self._last = self._read_times()

    def _read_times(self) -> tuple[float, float]:
        (real_s, clock_s), now_s = self._last, monotonic()
        return now_s, clock_s + min(now_s - real_s, GAP_S_MAX)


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
