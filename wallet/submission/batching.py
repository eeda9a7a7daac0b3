"""Collects the items of concurrent calls into batches, so that one request can serve many calls.

Each batch is sent by a separate task, so cancelling one call does not affect the others. The
caller supplies the request: see `merged_requests` for submissions and `used_ids` for id lookups.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import Final, Generic, TypeVar

ItemT = TypeVar("ItemT")
ResultT = TypeVar("ResultT")

UNMERGED_CALLS_MAX: Final = 4
"""Number of concurrent calls that each send their own request immediately."""

LINGER_S: Final = 0.002
"""Seconds for which a batch collects items before its request starts."""


class QueueTimeout(Exception):
    """An item's batch was not sent in time, and the item was withdrawn from it."""


class Batch(Generic[ItemT, ResultT]):
    """The items of one request. Calls can join until `seal` is called."""

    def __init__(self) -> None:
        self.waiting: dict[asyncio.Future[ResultT], ItemT] = {}
        """The items whose calls still wait for a result."""
        self.sealed: list[asyncio.Future[ResultT]] | None = None
        self.task: asyncio.Task[None] | None = None

    def seal(self) -> list[ItemT]:
        """Close the batch and return the items to send, without those of cancelled calls."""
        self.sealed = [future for future in self.waiting if not future.done()]
        return [self.waiting[future] for future in self.sealed]

    def expire(self, future: asyncio.Future[ResultT]) -> None:
        """Withdraw an item, unless it is already being sent."""
        if self.sealed is None and not future.done():
            future.set_exception(QueueTimeout())


class Batcher(Generic[ItemT, ResultT]):
    """Groups items by key. Use it in a single event loop.

    Args:
        send: Seals a batch, sends it and returns one result for each sealed item. If it raises an
            exception, every call in the batch raises it.
    """

    def __init__(
        self, send: Callable[[Batch[ItemT, ResultT]], Awaitable[Sequence[ResultT]]]
    ) -> None:
        self._send = send
        self._open_batches: dict[Hashable, Batch[ItemT, ResultT]] = {}

    async def submit(self, key: Hashable, item: ItemT, items_max: int, queue_s: float) -> ResultT:
        """Add an item to the open batch for `key`, and return the item's result.

        Raises:
            QueueTimeout: The batch was not sealed within `queue_s` seconds. The item was not sent.
        """
        loop = asyncio.get_running_loop()
        batch = self._open_batches.get(key)
        if batch is None or batch.sealed is not None or len(batch.waiting) >= items_max:
            batch = self._open_batches[key] = Batch()
            batch.task = loop.create_task(self._send_batch(batch))
            batch.task.add_done_callback(partial(self._on_batch_done, key, batch))
        future: asyncio.Future[ResultT] = loop.create_future()
        batch.waiting[future] = item
        timer = loop.call_later(queue_s, batch.expire, future)
        try:
            return await future
        finally:
            timer.cancel()
            del batch.waiting[future]
            if not batch.waiting and batch.task is not None:
                self._close_batch(key, batch)
                batch.task.cancel()  # No call needs the response, so free the connection.

    def reset_after_fork(self) -> None:
        """Drop the open batches after a fork. They belong to the parent's event loop."""
        self._open_batches = {}

    async def _send_batch(self, batch: Batch[ItemT, ResultT]) -> None:
        await asyncio.sleep(LINGER_S)
        results = await self._send(batch)
        for future, result in zip(batch.sealed or (), results, strict=True):
            if not future.done():
                future.set_result(result)

    def _on_batch_done(
        self, key: Hashable, batch: Batch[ItemT, ResultT], task: asyncio.Task[None]
    ) -> None:
        self._close_batch(key, batch)
        error = None if task.cancelled() else task.exception()
        for future in batch.waiting:
            if error is None:
                future.cancel()  # Has no effect on a call that has its result.
            elif not future.done():
                future.set_exception(error)

    def _close_batch(self, key: Hashable, batch: Batch[ItemT, ResultT]) -> None:
        if self._open_batches.get(key) is batch:
            del self._open_batches[key]
