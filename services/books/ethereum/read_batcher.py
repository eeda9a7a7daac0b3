"""Short questions that come in while the books are being read are answered together, by the next read.

A read costs more than such a question: a thread, a transaction, a look at the height. Under load many share it; alone, none waits.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeAlias, TypeVar, cast

from tallystick.common.background_tasks import in_background
from tallystick.network.wire.errors import Refused
from tallystick.services.books.read_snapshot import Books, Look

T = TypeVar("T")
Work: TypeAlias = Callable[[Look], Any]

TOGETHER_MAX: Final = 64
"""Questions in one read, so that none waits long for the others: some milliseconds."""


class Gathering:
    """For one server and its event loop."""

    def __init__(self, books: Books) -> None:
        self._books = books
        self._waiting: list[tuple[Work, asyncio.Future[Any]]] = []
        self._reading: asyncio.Task[None] | None = None

    async def ask(self, work: Callable[[Look], T]) -> T:
        """`work(look)`, which must be short. Raises what `Books.ask` does."""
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
                    if answer.done():  # whoever asked has gone
                        continue
                    if isinstance(result, Exception):
                        answer.set_exception(result)
                    else:
                        answer.set_result(result)
        finally:
            self._reading = None


def _each(look: Look, works: list[Work]) -> list[Any]:
    """The result of each, or what it was refused with."""
    found: list[Any] = []
    for work in works:
        try:
            found.append(work(look))
        except Refused as refused:
            found.append(refused)
    return found
