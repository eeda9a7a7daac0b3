"""Notifies callers that are waiting for the next final block. It has no cost when there are no
waiters.
"""

import asyncio


class FinalBlockNotifier:
    """Notifies waiters of the next final block through one shared future. Call all methods on the
    event loop thread.
    """

    def __init__(self) -> None:
        self._next: asyncio.Future[None] | None = None
        """Resolved at the next final block, or None if there are no waiters."""

    async def next(self) -> None:
        """Wait until the next block becomes final."""
        if self._next is None:
            self._next = asyncio.get_running_loop().create_future()
        await asyncio.shield(self._next)

    def wake(self) -> None:
        """Wake all callers of `next` because a block has become final."""
        if self._next is not None:
            self._next.set_result(None)
            self._next = None
