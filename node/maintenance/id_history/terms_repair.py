"""Fills in the terms that stored entries lack, from f+1 validators that agree on them.

An entry lacks its terms if it came from a snapshot, or from a backfill in which too few validators
gave them.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from tallystick.common.time_units import DAY_MS
from tallystick.node.maintenance.id_history.entries import EntryRange, lacks_terms
from tallystick.node.maintenance.id_history.store import IdStore

RETRY_MS_MIN: Final = 10_000
"""The pause after a pass that left terms missing. It doubles up to a day, since none may exist."""


class TermsRepair:
    """Passes over the heights that may lack terms, from the newest down."""

    def __init__(
        self, store: IdStore, fetch_range: Callable[[int, int], Awaitable[EntryRange | None]]
    ) -> None:
        """`fetch_range` returns the entries between two heights on which f+1 validators agree."""
        self._store = store
        self._fetch_range = fetch_range
        self._next_height = 0
        """The highest height that this pass has not examined."""
        self._next_pass_ms = 0
        self._retry_ms = RETRY_MS_MIN

    async def run_step(self, now_ms: int) -> bool:
        """Examine and repair one range, and return whether one was due."""
        spans = self._store.unchecked_spans
        if not spans:
            self._next_height, self._retry_ms = 0, RETRY_MS_MIN
            return False
        if now_ms < self._next_pass_ms:
            return False
        height = self._next_height or spans[-1].last
        span = max(span for span in spans if span.first <= height)
        self._next_height = await self._repair_range(span.first, min(height, span.last)) - 1
        if self._next_height < spans[0].first:
            self._next_height, self._next_pass_ms = 0, now_ms + self._retry_ms
            self._retry_ms = min(2 * self._retry_ms, DAY_MS)
        return True

    async def _repair_range(self, first: int, last: int) -> int:
        """Repair entries from `last` down towards `first`, and return the height reached."""
        stored = await asyncio.to_thread(self._store.check_terms, first, last)
        heights = [block.height for block in stored.blocks if lacks_terms(block)]
        if heights and (agreed := await self._fetch_range(heights[0], heights[-1])):
            await asyncio.to_thread(self._store.check_terms, stored.first, last, agreed.blocks)
            if agreed.first > heights[0]:
                return agreed.first
        return stored.first
