"""A one-shot timer with a movable deadline. It fires at the most recently set deadline, never
earlier.
"""

import asyncio
from collections.abc import Callable


class DeadlineTimer:
    """A timer that calls `ring` on the event loop when its deadline is reached."""

    def __init__(self, clock: Callable[[], int], callback: Callable[[], None]) -> None:
        """Create the timer. `clock` returns monotonic milliseconds, and `callback` is called at the
        deadline.
        """
        self._clock = clock
        self._callback = callback
        self._deadline_ms: int | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at_ms = 0

    def set(self, deadline_ms: int, now_ms: int) -> None:
        """Move the deadline to `deadline_ms`.

        The event loop timer is replaced only if it would fire too late. If it fires too early, it
        reschedules itself.
        """
        self._deadline_ms = deadline_ms
        if self._timer is not None:
            if self._timer_at_ms <= deadline_ms:
                return
            self._timer.cancel()
        self._timer_at_ms = deadline_ms
        delay_s = max(0, deadline_ms - now_ms) / 1_000
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._deadline_ms = None

    def _on_timer(self) -> None:
        self._timer = None
        deadline_ms = self._deadline_ms
        if deadline_ms is None:
            return
        now_ms = self._clock()
        if now_ms < deadline_ms:
            # uvloop timers can fire early, and the deadline may have been postponed.
            self.set(deadline_ms, now_ms)
            return
        self._deadline_ms = None
        self._callback()
