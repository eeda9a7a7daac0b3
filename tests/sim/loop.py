"""A deterministic asyncio event loop in virtual time, for simulated maintenance commands.

It is the standard library's loop with a selector that never blocks. Where the loop would block,
`run` returns the time of the next timer.
"""

import asyncio


class VirtualTimeLoop(asyncio.BaseEventLoop):
    """An event loop without sockets, threads or a real clock. Its owner sets `now_ms` and calls
    `run` after each event.
    """

    def __init__(self, now_ms: int) -> None:
        super().__init__()
        self.now_ms = now_ms
        self._selector = self
        self._clock_resolution = 0.0005
        """Timers due within half a millisecond fire now, to allow for floating-point rounding."""
        self._start_ms = now_ms
        self._idle_s: float | None = None

    def time(self) -> float:
        return (self.now_ms - self._start_ms) / 1_000

    def run(self) -> int | None:
        """Run all ready callbacks. Return the time of the next timer in milliseconds, or None if
        only an external event can make progress.
        """
        self.run_forever()
        return None if self._idle_s is None else self.now_ms + max(1, round(self._idle_s * 1_000))

    def select(self, timeout: float | None) -> list[object]:
        """Act as the selector, and stop the loop instead of blocking."""
        if timeout != 0:
            self._idle_s = timeout
            self.stop()
        return []

    def _process_events(self, events: list[object]) -> None:
        """Do nothing, because there are no I/O events."""
