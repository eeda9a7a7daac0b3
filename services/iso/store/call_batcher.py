"""Combines concurrent calls into batches, so that they share a database commit (group commit).

An idle batcher starts immediately. Calls during a batch, or its pause, form the next one.
"""

import asyncio
import time
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import Generic, TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")


class CallBatcher(Generic[Item, Result]):
    """Runs one batch at a time, in order of arrival. Use it from one event loop."""

    def __init__(
        self,
        process: Callable[[Sequence[Item]], AsyncGenerator[Result | Exception, None]],
        size_max: int,
        pause_s_max: float = 0.0,
        pause_s_min: float = 0.0,
    ) -> None:
        """`process` yields each item's result or error, in order. If it raises, the rest of its
        batch gets that error. After a batch, calls collect for twice its duration, between
        `pause_s_min` and `pause_s_max`, unless they fill a batch already.
        """
        self._process = process
        self._size_max = size_max
        self._pause_s_min = pause_s_min
        self._pause_s_max, self._due_s = pause_s_max, 0.0
        self._waiting = deque[tuple[Item, asyncio.Future[Result]]]()
        self._task: asyncio.Task[None] | None = None

    async def submit(self, item: Item) -> Result:
        """Return the item's result. If the caller is cancelled, the item may still be processed."""
        future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self._waiting.append((item, future))
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._process_queued_calls())
        return await future

    async def _process_queued_calls(self) -> None:
        while self._waiting:
            if len(self._waiting) < self._size_max and self._due_s > time.monotonic():
                await asyncio.sleep(self._due_s - time.monotonic())
            started_s = time.monotonic()
            size = min(self._size_max, len(self._waiting))
            batch = [self._waiting.popleft() for _ in range(size)]
            futures = deque(future for _, future in batch)
            try:
                async with aclosing(self._process([item for item, _ in batch])) as results:
                    async for result in results:
                        _resolve_future(futures.popleft(), result)
            except Exception as error:  # noqa: BLE001  # each caller raises it
                for future in futures:
                    _resolve_future(future, error)
            finally:
                for future in futures:
                    future.cancel()
            now_s = time.monotonic()
            pause_s = min(self._pause_s_max, 2 * (now_s - started_s))
            self._due_s = now_s + max(self._pause_s_min, pause_s)


class SharedLookup(Generic[Item, Result]):
    """A lookup by keys whose concurrent calls share one call of `look_up`."""

    def __init__(
        self,
        look_up: Callable[[Sequence[Item]], Awaitable[Mapping[Item, Result]]],
        size_max: int,
        pause_s: float = 0.0,
    ) -> None:
        self._look_up = look_up
        self._batcher = CallBatcher(self._look_up_together, size_max, pause_s, pause_s)

    async def get(self, key: Item) -> Result | None:
        """Return the value of a key, or None if it has none."""
        return (await self.get_many([key])).get(key)

    async def get_many(self, keys: Sequence[Item]) -> dict[Item, Result]:
        """Return the values of those of these keys that have one."""
        return await self._batcher.submit(keys)

    async def list_values(self, keys: Sequence[Item]) -> list[Result]:
        """Return the values of these keys in order, skipping the keys without one."""
        values = await self.get_many(keys)
        return [values[key] for key in keys if key in values]

    async def _look_up_together(
        self, calls: Sequence[Sequence[Item]]
    ) -> AsyncGenerator[dict[Item, Result], None]:
        values = await self._look_up(list({key for keys in calls for key in keys}))
        for keys in calls:
            yield {key: values[key] for key in keys if key in values}


def _resolve_future(future: asyncio.Future[Result], result: Result | Exception) -> None:
    if future.done():
        return
    if isinstance(result, Exception):
        future.set_exception(result)
    else:
        future.set_result(result)
