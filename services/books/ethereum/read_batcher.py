"""Batches cheap queries that arrive during a database read into the next read.

The overhead of a read (a thread, a transaction and a height lookup) exceeds the cost of such a
query. Under load many queries share it, and a lone query is not delayed.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeAlias, TypeVar, cast

from tallystick.common.background_tasks import start_background_task
from tallystick.network.wire.errors import Refused
from tallystick.services.database.read_snapshot import Books, ReadSnapshot

T = TypeVar("T")
Work: TypeAlias = Callable[[ReadSnapshot], Any]

BATCH_SIZE_MAX: Final = 64
"""Maximum number of queries per read, which limits the added latency to a few milliseconds."""


class ReadBatcher:
    """Batches the cheap queries of one server. Must be used from a single event loop."""

    def __init__(self, books: Books) -> None:
        self._books = books
        self._pending: list[tuple[Work, asyncio.Future[Any]]] = []
        self._read_task: asyncio.Task[None] | None = None

    async def run_query(self, work: Callable[[ReadSnapshot], T]) -> T:
        """Run a cheap query function as part of the next batched database read, and return its
        result.

        Raises the same errors as `Books.run_query`.
        """
        future = asyncio.get_running_loop().create_future()
        self._pending.append((work, future))
        if self._read_task is None:
            self._read_task = start_background_task(self._run_batches(), "short questions")
        return cast("T", await future)

    async def _run_batches(self) -> None:
        try:
            while self._pending:
                batch = self._pending[:BATCH_SIZE_MAX]
                self._pending = self._pending[BATCH_SIZE_MAX:]
                try:
                    results = await self._books.run_query(_run_queries, [work for work, _ in batch])
                except Exception as error:  # noqa: BLE001  # passed on to each waiting caller
                    results = [error] * len(batch)
                for (_, future), result in zip(batch, results, strict=True):
                    if future.done():  # the caller was cancelled
                        continue
                    if isinstance(result, Exception):
                        future.set_exception(result)
                    else:
                        future.set_result(result)
        finally:
            self._read_task = None


def _run_queries(snapshot: ReadSnapshot, works: list[Work]) -> list[Any]:
    """Run each query, and return its result or the `Refused` error that it raised."""
    results: list[Any] = []
    for work in works:
        try:
            results.append(work(snapshot))
        except Refused as error:
            results.append(error)
    return results
