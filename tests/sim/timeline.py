"""An event queue in virtual milliseconds. Events due at the same time run in the order in which
they were scheduled.
"""

import heapq
from collections.abc import Callable


class Timeline:
    """The virtual time since the start of the run, and the scheduled events."""

    def __init__(self) -> None:
        self.now_ms = 0
        self._heap: list[tuple[int, int, Callable[[], None]]] = []
        self._count = 0

    def next_sequence(self) -> int:
        """Return a unique, increasing number, used to order simultaneous events and to identify
        submissions.
        """
        self._count += 1
        return self._count

    def schedule(self, delay_ms: int, action: Callable[[], None]) -> None:
        heapq.heappush(self._heap, (self.now_ms + delay_ms, self.next_sequence(), action))

    def run(self, until_ms: int) -> None:
        """Run all events scheduled up to `until_ms`."""
        heap = self._heap
        while heap and heap[0][0] <= until_ms:
            self.now_ms, _, action = heapq.heappop(heap)
            action()
        self.now_ms = until_ms
