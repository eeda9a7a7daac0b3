"""A simulated node clock with offset and drift. Like `node.runtime.clock`, it never goes
backwards.
"""

from dataclasses import dataclass

from tests.sim.plan import EPOCH_MS


@dataclass(slots=True)
class Clock:
    """Converts true milliseconds since the start of the run to a node's clock reading, in integer
    milliseconds.
    """

    offset_ms: int = 0
    drift_ppm: int = 0
    frozen_at_ms: int | None = None
    """When the clock stops. Only Byzantine validators have frozen clocks."""
    _last_ms: int = 0

    def read(self, true_ms: int) -> int:
        if self.frozen_at_ms is not None:
            true_ms = min(true_ms, self.frozen_at_ms)
        self._last_ms = max(self._last_ms, self._read_raw(true_ms))
        return self._last_ms

    def _read_raw(self, true_ms: int) -> int:
        """Return the machine's raw clock reading, which may go backwards."""
        return EPOCH_MS + self.offset_ms + true_ms + true_ms * self.drift_ppm // 1_000_000

    def true_ms_until(self, target_ms: int, true_ms: int) -> int:
        """Return the true milliseconds until the clock reads at least `target_ms`. The result is at
        least 1 and is rounded up.
        """
        self.read(true_ms)
        effective_ms = true_ms if self.frozen_at_ms is None else min(true_ms, self.frozen_at_ms)
        remaining_ms = target_ms - self._read_raw(effective_ms)
        return max(1, remaining_ms + abs(remaining_ms * self.drift_ppm) // 1_000_000)

    def jump(self, by_ms: int) -> None:
        """Step the clock forwards or backwards. After a backward step, the node's reading stays
        constant until true time catches up.
        """
        self.offset_ms += by_ms
