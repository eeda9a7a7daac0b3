"""Wakes requests that are waiting for a new block: event streams, and queries with a minimum
height.

While any request is waiting, one task polls the indexed height every `HEIGHT_POLL_S` seconds, along
with the accounts that new blocks affected. Only requests for those accounts are woken.
`event_streams` then reads the events.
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
from tallystick.services.books.queries import affected_accounts
from tallystick.services.books.read_snapshot import WAIT_S, Books, ReadSnapshot

P = ParamSpec("P")
T = TypeVar("T")

HEIGHT_POLL_S: Final = 0.05
"""Seconds between polls of the height. On average, this delays a payment's event by half that
time.
"""
DATABASE_RETRY_S: Final = 1.0
"""Seconds between polls while the database is unavailable."""

log = structlog.get_logger("tallystick.books")


@dataclass(eq=False, slots=True)
class Waiter:
    """A request that is waiting for new blocks."""

    concerned: Callable[[frozenset[bytes]], bool]
    """Returns whether a change to the given accounts is relevant to the request."""
    level: int
    """The request has seen everything up to this height."""
    news: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when there may be new events above `level`."""


class BlockWatcher:
    """Polls the indexed height and wakes the requests that are waiting for it. There is one per
    server.
    """

    def __init__(self, books: Books, look_s: float = HEIGHT_POLL_S) -> None:
        self._books = books
        self._look_s = look_s
        self.height = -1
        """The latest height polled; -1 before the first poll."""
        self._waiting: set[Waiter] = set()
        self._looking: asyncio.Task[None] | None = None

    async def ask(
        self,
        least: int,
        work: Callable[Concatenate[ReadSnapshot, P], T],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Wait until a given block is indexed, then run a query function on a database snapshot and
        return its result.

        `least` is the height of that block. Raises `Refused(NOT_READY)` if it is not indexed within
        `WAIT_S`.
        """

        def run(look: ReadSnapshot) -> tuple[T] | None:
            return (work(look, *args, **kwargs),) if look.as_of.height >= least else None

        try:
            async with asyncio.timeout(WAIT_S):
                while (found := await self._books.ask(run)) is None:
                    with self.wait(lambda accounts: True, least - 1) as waiting:
                        await waiting.news.wait()
                    await asyncio.sleep(
                        self._look_s
                    )  # the next read may hit a replica that lags the one polled
        except TimeoutError:
            raise Refused(
                RejectReason.NOT_READY,
                f"The books service has not indexed block {least} yet. Try again in a moment.",
            ) from None
        return found[0]

    @contextmanager
    def wait(self, concerned: Callable[[frozenset[bytes]], bool], level: int) -> Iterator[Waiter]:
        """Register a request to be woken by new blocks, for the duration of the `with` block.

        The waiter's `news` event is set when blocks above height `level` may contain events for it.
        """
        waiting = Waiter(concerned, level)
        if self.height > level:
            waiting.news.set()
        self._waiting.add(waiting)
        if self._looking is None:
            self._looking = in_background(self._look(), "block height polling")
        try:
            yield waiting
        finally:
            self._waiting.discard(waiting)

    async def close(self) -> None:
        """Stop polling. Requests that are still waiting will not be woken."""
        if self._looking is not None:
            self._looking.cancel()
            await asyncio.wait([self._looking])

    async def _look(self) -> None:
        """Poll the database for newly indexed blocks for as long as any request is waiting."""
        try:
            while self._waiting:
                try:
                    height, accounts = await self._books.ask(_since, self.height)
                    self._tell(height, accounts)
                    await asyncio.sleep(self._look_s)
                except (OperationalError, Refused) as error:
                    log.warning("cannot read the indexed height", why=str(error))
                    await asyncio.sleep(DATABASE_RETRY_S)
        finally:
            self._looking = None

    def _tell(self, height: int, accounts: frozenset[bytes] | None) -> None:
        """Wake the waiting requests that the new blocks affect. Mark the other requests as up to
        date, without waking them.
        """
        before, self.height = self.height, max(height, self.height)
        if self.height == before:
            return
        for each in self._waiting:
            if each.level == before and accounts is not None and not each.concerned(accounts):
                each.level = self.height
            elif each.level < self.height:
                each.news.set()


def _since(look: ReadSnapshot, height: int) -> tuple[int, frozenset[bytes] | None]:
    """Return the latest block height and the accounts with activity since a given height.

    The accounts are None if they are unknown.
    """
    now = look.as_of.height
    if height < 0 or now <= height:
        return now, None
    return now, affected_accounts(look, Place(height + 1, -1))
