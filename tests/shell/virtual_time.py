"""A deterministic asyncio event loop with virtual time.

It is the standard selector loop with a selector that never blocks. When nothing is ready, the clock
jumps to the next timer.
"""

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")
START_MS = 1_700_000_000_000


class _StubSelector(selectors.SelectSelector):
    """A selector without sockets, whose `select` advances the virtual clock."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None:
            raise RuntimeError("the story waits for something that never happens")
        self.now_s += max(0.0, timeout)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._stub = _StubSelector()
        super().__init__(self._stub)

    def time(self) -> float:
        return self._stub.now_s

    def now_ms(self) -> int:
        """Return the loop's virtual time in milliseconds."""
        return START_MS + round(self._stub.now_s * 1_000)


def run_until_complete(coroutine: Coroutine[Any, Any, T], loop: VirtualLoop) -> T:
    """Run `coroutine` to completion on `loop`."""
    try:
        return loop.run_until_complete(coroutine)
    finally:
        loop.run_until_complete(_cancel_remaining_tasks())
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


async def _cancel_remaining_tasks() -> None:
    remaining = asyncio.all_tasks() - {asyncio.current_task()}
    for task in remaining:
        task.cancel()
    await asyncio.gather(*remaining, return_exceptions=True)
