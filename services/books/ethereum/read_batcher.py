"""Batches cheap queries that arrive during a database read into the next read.

The overhead of a read (a thread, a transaction and a height lookup) exceeds the cost of such a
query. Under load many queries share it, and a lone query is not delayed.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeAlias, TypeVar, cast

from tallystick.common.background_tasks import in_background
from tallystick.network.wire.errors import Refused
from tallystick.services.books.read_snapshot import Books, ReadSnapshot

T = TypeVar("T")
Work: TypeAlias = Callable[[ReadSnapshot], Any]

TOGETHER_MAX: Final = 64
"""Maximum number of queries per read, which limits the added latency to a few milliseconds."""


class ReadBatcher:
    """Batches the cheap queries of one server. Must be used from a single event loop."""

    def __init__(self, books: Books) -> None:
        self._books = books
        self._waiting: list[tuple[Work, asyncio.Future[Any]]] = []
        self._reading: asyncio.Task[None] | None = None

    async def ask(self, work: Callable[[ReadSnapshot], T]) -> T:
        """Run a cheap query function as part of the next batched database read, and return its
        result.

        Raises the same errors as `Books.ask`.
        """
        answer = asyncio.get_running_loop().create_future()
        self._waiting.append((work, answer))
        if self._reading is None:
            self._reading = in_background(self._read(), "short questions")
        return cast("T", await answer)

    async def _read(self) -> None:
        try:
            while self._waiting:
                taken, self._waiting = (
                    self._waiting[:TOGETHER_MAX],
                    self._waiting[TOGETHER_MAX:],
                )
                try:
                    found = await self._books.ask(_each, [work for work, _ in taken])
                except Exception as error:  # noqa: BLE001  # for those who wait, whatever it is
                    found = [error] * len(taken)
                for (_, answer), result in zip(taken, found, strict=True):
                    if answer.done():  # the caller was cancelled
                        continue
                    if isinstance(result, Exception):
                        answer.set_exception(result)
                    else:
                        answer.set_result(result)
        finally:
            self._reading = None


def _each(look: ReadSnapshot, works: list[Work]) -> list[Any]:
    """Run each query, and return its result or the `Refused` error that it raised."""
    found: list[Any] = []
    for work in works:
        try:
            found.append(work(look))
        except Refused as refused:
            found.append(refused)
    return found
