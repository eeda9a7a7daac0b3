"""Wakes requests that wait for a new block: streams, and clients that want an answer from a certain height on.

While any request waits, one task reads the height of the books every `LOOK_S` and the accounts in which new blocks moved something. Only
requests about these accounts wake. Not here: what a stream then reads (`event_streams`).
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Concatenate, Final, ParamSpec, TypeVar

import structlog

from tallystick.common.background_tasks import in_background
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries import touched
from tallystick.services.books.read_snapshot import WAIT_S, Books, Look

P = ParamSpec("P")
T = TypeVar("T")

LOOK_S: Final = 0.05
"""Seconds between two reads of the height. A payment waits half of that on average."""
AWAY_S: Final = 1.0
"""The same while the database does not answer."""

log = structlog.get_logger("tallystick.books")


@dataclass(eq=False, slots=True)
class Waiter:
    """One request that waits."""

    concerned: Callable[[frozenset[bytes]], bool]
    """Returns whether a change in these accounts concerns the request."""
    level: int
    """The request has seen everything up to this height."""
    news: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when there may be something new above `level`."""


class Watch:
    """The height of the books, and who waits for it. A server has one."""

    def __init__(self, books: Books, look_s: float = LOOK_S) -> None:
        self._books = books
        self._look_s = look_s
        self.height = -1
        """The newest height that was read; -1 before the first time."""
        self._waiting: set[Waiter] = set()
        self._looking: asyncio.Task[None] | None = None

    async def ask(
        self,
        least: int,
        work: Callable[Concatenate[Look, P], T],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """`work(look, …)` on a state that has block `least`. `Refused(NOT_READY)` if the books do not come to it in `WAIT_S`."""

        def run(look: Look) -> tuple[T] | None:
            return (work(look, *args, **kwargs),) if look.as_of.height >= least else None

        try:
            async with asyncio.timeout(WAIT_S):
                while (found := await self._books.ask(run)) is None:
                    with self.wait(lambda accounts: True, least - 1) as waiting:
                        await waiting.news.wait()
                    await asyncio.sleep(
                        self._look_s
                    )  # another replica may be behind the one that was seen
        except TimeoutError:
            raise Refused(
                RejectReason.NOT_READY,
                f"The books have not come to block {least} yet: ask again in a moment.",
            ) from None
        return found[0]

    @contextmanager
    def wait(self, concerned: Callable[[frozenset[bytes]], bool], level: int) -> Iterator[Waiter]:
        """Within the `with` block, the waiter's `news` is set as soon as there may be something new above `level`."""
        waiting = Waiter(concerned, level)
        if self.height > level:
            waiting.news.set()
        self._waiting.add(waiting)
        if self._looking is None:
            self._looking = in_background(self._look(), "the books' height")
        try:
            yield waiting
        finally:
            self._waiting.discard(waiting)

    async def close(self) -> None:
        """Stop reading the height. Requests that still wait are not woken any more."""
        if self._looking is not None:
            self._looking.cancel()
            await asyncio.wait([self._looking])

    async def _look(self) -> None:
        """Read the height again and again while any request waits."""
        try:
            while self._waiting:
                try:
                    height, accounts = await self._books.ask(_since, self.height)
                    self._tell(height, accounts)
                    await asyncio.sleep(self._look_s)
                except (OperationalError, Refused) as error:
                    log.warning("the books' height cannot be read", why=str(error))
                    await asyncio.sleep(AWAY_S)
        finally:
            self._looking = None

    def _tell(self, height: int, accounts: frozenset[bytes] | None) -> None:
        """Wake the requests that the new blocks concern. The others have seen everything up to the new height."""
        before, self.height = self.height, max(height, self.height)
        if self.height == before:
            return
        for each in self._waiting:
            if each.level == before and accounts is not None and not each.concerned(accounts):
                each.level = self.height
            elif each.level < self.height:
                each.news.set()


def _since(look: Look, height: int) -> tuple[int, frozenset[bytes] | None]:
    """Return the newest height, and the accounts in which blocks after `height` moved something; None: it may be any."""
    now = look.as_of.height
    if height < 0 or now <= height:
        return now, None
    return now, touched(look, Place(height + 1, -1))
