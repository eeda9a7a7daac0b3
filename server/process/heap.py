"""Keeps a service's heap near the size of its live data. This has no effect without glibc."""

import asyncio
import ctypes
from typing import Final

TRIM_INTERVAL_S: Final = 30.0
_M_ARENA_MAX: Final = -8
"""The `mallopt` option that limits the number of heaps (arenas)."""


def limit_malloc_arenas() -> None:
    """Make all threads allocate from one heap.

    By default each thread gets a separate heap, which eventually grows to the size of the largest
    batch. Python runs one thread at a time, so sharing causes little contention.
    """
    _call_if_defined("mallopt", _M_ARENA_MAX, 1)


async def trim_heap_periodically() -> None:
    """Return the heap's free pages to the system, until cancelled.

    glibc itself shrinks only the end of a heap. A service would otherwise keep the peak of its
    largest job, such as a sanctions list's index that was built beside the previous one.
    """
    while True:
        await asyncio.sleep(TRIM_INTERVAL_S)
        _call_if_defined("malloc_trim", 0)


def _call_if_defined(name: str, *arguments: int) -> None:
    if (function := getattr(ctypes.CDLL(None), name, None)) is not None:
        function(*arguments)
