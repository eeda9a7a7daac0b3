"""Decides when the worker starts its next batch. It does no I/O and reads no clock.

A batch has a fixed cost of about twenty payments, in both banks and the validators. Messages
therefore collect while an earlier batch awaits its outcomes, so that batches grow with the load.
"""

import math
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from statistics import median_low
from typing import Final, Generic, TypeVar

BATCH_SIZE: Final = 500
"""Maximum number of messages per batch."""
SHARED_BATCH_SIZE: Final = 100
"""The same beside an urgent lane, with two full batches at a time. Urgent messages wait behind
those in both banks' databases and fraud services.
"""
YIELDING_BATCH_SIZE: Final = 40
YIELD_S: Final = 10.0
"""How long after a more urgent batch a lane runs one full batch of that size at a time."""
OVERLAP_SIZES: Final = (1, 50, 250)
"""Messages needed to start a batch while none, one or two await their outcomes. After that, only
full batches start.
"""
ACTIVE_MAX: Final = 4 * BATCH_SIZE
"""Maximum number of messages in a lane's concurrent batches, and in its queue."""
SLOW_BATCH_S: Final = 5.0
"""Time after which a batch no longer counts as active, so that it cannot delay other messages."""
IN_PROGRESS_MAX: Final = 4 * ACTIVE_MAX
"""Maximum number of messages in a lane's batches, including the slow ones."""
ADMITTED_MAX: Final = 2 * BATCH_SIZE
"""Number of requests' messages that await their first pass, at which new payments are refused."""
WAIT_FACTOR: Final = 4
"""A batch delays the next for at most this multiple of the usual time from submission to outcome.
That time grows with the load, but not with the response time of another bank's gateway.
"""

T = TypeVar("T")


@dataclass(slots=True)
class _Batch:
    numbers: set[int]
    started_s: float
    submitted_s: float | None = None
    has_outcomes: bool = False


class Lane(Generic[T]):
    """A queue of messages with its own capacity and pace. Messages are identified by number."""

    def __init__(
        self, wait_s_max: float = SLOW_BATCH_S, poll_s: float = math.inf, is_shared: bool = False
    ) -> None:
        """`wait_s_max` is the longest that messages collect behind a batch."""
        self._is_shared = is_shared
        self.yield_until_s = -math.inf
        self.queue: dict[int, T] = {}
        """The messages that this instance has just stored, oldest first."""
        self.admitted: set[int] = set()
        """The messages of small requests whose first pass has not ended."""
        self.reserved: list[int] = []
        """Stored messages that other instances do not see yet, and that may be for this lane."""
        self.poll_s = poll_s
        """When the store is next read for due messages."""
        self.has_backlog = False
        """Whether the last read of the store filled a batch."""
        self._wait_s_max = wait_s_max
        self._batches: list[_Batch] = []
        self._ledger_times_s = deque([0.1], maxlen=9)

    @property
    def is_overloaded(self) -> bool:
        """Whether requests have brought more messages than the lane keeps up with."""
        return len(self.admitted) >= ADMITTED_MAX

    def add(self, messages: Mapping[int, T], is_request: bool = False) -> bool:
        """Queue stored messages. Return False if the queue is full, and they must be read later."""
        if is_request:
            self.admitted.update(messages)
        if has_room := len(self.queue) < ACTIVE_MAX:
            self.queue |= messages
        return has_room

    def compute_limits(self, now_s: float) -> tuple[int, int]:
        """Return the maximum number of messages in the next batch, and in all active ones."""
        if not self._is_shared:
            return BATCH_SIZE, ACTIVE_MAX
        if now_s < self.yield_until_s:
            return YIELDING_BATCH_SIZE, 2 * YIELDING_BATCH_SIZE - 1
        return SHARED_BATCH_SIZE, 2 * SHARED_BATCH_SIZE

    def compute_start_s(self, now_s: float) -> float:
        """Return when to ask again if nothing else happens, or `now_s` to start a batch."""
        active = [batch for batch in self._batches if now_s < batch.started_s + SLOW_BATCH_S]
        if _count_messages(self._batches) >= IN_PROGRESS_MAX:
            return math.inf
        batch_size, active_max = self.compute_limits(now_s)
        if _count_messages(active) + batch_size > active_max:
            return active[0].started_s + SLOW_BATCH_S
        if not (self.queue or self.has_backlog) and now_s < self.poll_s:
            return self.poll_s
        if self.has_backlog or len(self.queue) >= batch_size:
            return now_s
        wait_s = min(self._wait_s_max, WAIT_FACTOR * median_low(self._ledger_times_s))
        ends_s = [batch.started_s + wait_s for batch in active if not batch.has_outcomes]
        slots = sum(size <= max(1, len(self.queue)) for size in OVERLAP_SIZES)
        return now_s if len(ends_s) < slots else max(now_s, ends_s[-slots])

    def start(self, numbers: Iterable[int], now_s: float) -> dict[int, T]:
        """Record the start of a batch, and return those of its messages that were queued."""
        self._batches.append(batch := _Batch(set(numbers), now_s))
        return {number: self.queue.pop(number) for number in batch.numbers & self.queue.keys()}

    def record_progress(self, number: int, has_statuses: bool, now_s: float) -> bool:
        """Record that a message's batch has statuses, or else that it now waits for the ledger.

        Returns whether these are its first outcomes, after which it delays no other batch.
        """
        for batch in self._batches:
            if number not in batch.numbers or batch.has_outcomes:
                continue
            if batch.submitted_s is None:
                batch.submitted_s = None if has_statuses else now_s
            elif has_statuses:
                batch.has_outcomes = True
                self._ledger_times_s.append(now_s - batch.submitted_s)
                return True
        return False

    def remove(self, numbers: set[int]) -> None:
        """Forget messages whose pass has ended, or that are left to the store."""
        self.admitted -= numbers
        for number in numbers:
            self.queue.pop(number, None)
        for batch in self._batches:
            batch.numbers -= numbers
        self._batches = [batch for batch in self._batches if batch.numbers]

    def is_running(self, number: int) -> bool:
        """Return whether a message is in a batch."""
        return any(number in batch.numbers for batch in self._batches)

    def list_running(self, before_s: float = math.inf) -> list[int]:
        """Return the messages of the batches that started before a time."""
        batches = (batch for batch in self._batches if batch.started_s < before_s)
        return [number for batch in batches for number in batch.numbers]


def _count_messages(batches: Iterable[_Batch]) -> int:
    return sum(len(batch.numbers) for batch in batches)
