"""Wakes requests that are waiting for a new block: event streams, and queries with a minimum
height.

While any request is waiting, one task reads the height after each block is indexed, along
with the accounts that new blocks affected. Only requests for those accounts are woken.
`event_streams` then reads the events.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Concatenate, Final, ParamSpec, TypeVar

import structlog

from tallystick.common.background_tasks import cancel_and_wait, start_background_task
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.payments import find_affected_accounts
from tallystick.services.database.read_snapshot import POLL_S, WAIT_S, Books, ReadSnapshot
from tallystick.services.sql.changes import Topic

P = ParamSpec("P")
T = TypeVar("T")

HEIGHT_POLL_S: Final = 0.05
"""Shortest interval between two reads of the height."""
DATABASE_RETRY_S: Final = 1.0
"""Seconds between polls while the database is unavailable."""

log = structlog.get_logger("tallystick.books")


@dataclass(eq=False, slots=True)
class Waiter:
    """A request that is waiting for new blocks."""

    is_relevant: Callable[[frozenset[bytes]], bool]
    """Returns whether a change to the given accounts is relevant to the request."""
    seen_height: int
    """The request has seen everything up to this height."""
    wakeup: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when there may be new events above `seen_height`."""


class BlockWatcher:
    """Polls the indexed height and wakes the requests that are waiting for it. There is one per
    server.
    """

    def __init__(self, books: Books, poll_interval_s: float = HEIGHT_POLL_S) -> None:
        self._books = books
        self._poll_interval_s = poll_interval_s
        self.height = -1
        """The latest height polled; -1 before the first poll."""
        self._waiters: set[Waiter] = set()
        self._poll_task: asyncio.Task[None] | None = None

    async def run_query_at_height(
        self,
        min_height: int,
        query_function: Callable[Concatenate[ReadSnapshot, P], T],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Wait until a given block is indexed, then run a query function on a database snapshot and
        return its result.

        `min_height` is the height of that block. Raises `Refused(NOT_READY)` if it is not
        indexed, or the query does not finish, within `WAIT_S`.
        """
        is_behind = False

        def run_if_indexed(snapshot: ReadSnapshot) -> tuple[T] | None:
            nonlocal is_behind
            is_behind = snapshot.as_of.height < min_height
            if is_behind:
                return None
            return (
                query_function(snapshot, *args, **kwargs),
            )  # wrapped, because the result may be None

        try:
            async with asyncio.timeout(WAIT_S):
                while (result := await self._books.run_query(run_if_indexed)) is None:
                    if self.height >= min_height:  # the read may have used a lagging replica
                        await asyncio.sleep(self._poll_interval_s)
                    with self.register_waiter(lambda accounts: True, min_height - 1) as waiter:
                        await waiter.wakeup.wait()
        except TimeoutError:
            cause = (
                f"The books service has not indexed block {min_height} yet."
                if is_behind
                else f"The database query took longer than {WAIT_S:g} seconds."
            )
            raise Refused(RejectReason.NOT_READY, f"{cause} Try again in a moment.") from None
        return result[0]

    @contextmanager
    def register_waiter(
        self, is_relevant: Callable[[frozenset[bytes]], bool], seen_height: int
    ) -> Iterator[Waiter]:
        """Register a request to be woken by new blocks, for the duration of the `with` block.

        The waiter's `wakeup` event is set when blocks above `seen_height` may contain events for
        it.
        """
        waiter = Waiter(is_relevant, seen_height)
        if self.height > seen_height:
            waiter.wakeup.set()
        self._waiters.add(waiter)
        if self._poll_task is None:
            self._poll_task = start_background_task(self._poll_height(), "block height polling")
        try:
            yield waiter
        finally:
            self._waiters.discard(waiter)

    async def close(self) -> None:
        """Stop polling. Requests that are still waiting will not be woken."""
        await cancel_and_wait(self._poll_task)

    async def _poll_height(self) -> None:
        """Poll the database for newly indexed blocks for as long as any request is waiting."""
        blocks = self._books.database.watch(Topic.BLOCK)
        try:
            while self._waiters:
                try:
                    height, accounts = await self._books.run_query(_find_changes_since, self.height)
                    self._notify_waiters(height, accounts)
                    await blocks.wait(POLL_S, self._poll_interval_s)
                except (OperationalError, Refused) as error:
                    log.warning("cannot read the indexed height", why=str(error))
                    await asyncio.sleep(DATABASE_RETRY_S)
        finally:
            self._poll_task = None

    def _notify_waiters(self, height: int, accounts: frozenset[bytes] | None) -> None:
        """Wake the waiting requests that the new blocks affect. Mark the other requests as up to
        date, without waking them.
        """
        previous_height = self.height
        self.height = max(height, self.height)
        if self.height == previous_height:
            return
        for waiter in self._waiters:
            if (
                waiter.seen_height == previous_height
                and accounts is not None
                and not waiter.is_relevant(accounts)
            ):
                waiter.seen_height = self.height
            elif waiter.seen_height < self.height:
                waiter.wakeup.set()


def _find_changes_since(snapshot: ReadSnapshot, height: int) -> tuple[int, frozenset[bytes] | None]:
    """Return the latest block height and the accounts with activity since a given height.

    The accounts are None if they are unknown.
    """
    current_height = snapshot.as_of.height
    if height < 0 or current_height <= height:
        return current_height, None
    return current_height, find_affected_accounts(snapshot, LedgerPosition(height + 1, -1))
