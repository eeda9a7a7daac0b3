"""The answers that one server of the books remembers, a bounded number of bytes, and behind them perhaps a shared Redis.

    answer = memory.recall(question, fits)          # None: ask the database, then
    memory.keep(question, written)

Questions and answers are bytes here. Whether an old answer still holds says `fits`, against the state of the database (`queries.page_cache`).
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from threading import Lock
from typing import Final, Protocol, TypeVar

from prometheus_client import CollectorRegistry
from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet

from tallystick.services.books.cache.metrics import CacheMeters

T = TypeVar("T")

BYTES_MAX: Final = 32 * 1024 * 1024
"""Some 4,000 pages of 50 lines."""
ENTRY_BYTES_MAX: Final = 256 * 1024
"""A larger answer is not kept."""


class Shared(Protocol):
    """Entries that several servers share."""

    def get(self, question: bytes) -> bytes | None: ...

    def put(self, question: bytes, answer: bytes) -> None: ...


class Memory:
    """See the module. May be used by several threads."""

    def __init__(
        self,
        meters: CacheMeters | None = None,
        shared: Shared | None = None,
        bytes_max: int = BYTES_MAX,
    ) -> None:
        self._meters = meters or CacheMeters(CollectorRegistry())
        self._shared = shared
        self._bytes_max = bytes_max
        self._bytes = 0
        self._answers: OrderedDict[bytes, bytes] = OrderedDict()
        self._lock = Lock()
        self.openings = (0, 0, 0)
        """Generation, the height up to which its accounts' openings were looked through, and what was found (`queries.late_opened_accounts`)."""

    def recall(self, question: bytes, fits: Callable[[bytes], T | None]) -> T | None:
        """Return what `fits` makes of an answer that is kept; None if there is none that holds."""
        with self._lock:
            own = self._answers.get(question)
            if own is not None:
                self._answers.move_to_end(question)
        found = None if own is None else fits(own)
        source = "memory"
        if found is None and self._shared is not None:
            theirs = _waited(self._shared.get, question)
            if theirs is not None and theirs != own:
                found, source = fits(theirs), "redis"
                if found is not None:
                    self._remember(question, theirs)
        self._meters.answers.labels("database" if found is None else source).inc()
        return found

    def keep(self, question: bytes, answer: bytes) -> None:
        """Remember an answer in the place of an earlier one, and share it."""
        if len(answer) > ENTRY_BYTES_MAX:
            return
        self._remember(question, answer)
        if self._shared is not None:
            self._shared.put(question, answer)

    def _remember(self, question: bytes, answer: bytes) -> None:
        if not self._bytes_max:
            return
        with self._lock:
            self._forget(question)
            self._answers[question] = answer
            self._bytes += len(question) + len(answer)
            while self._bytes > self._bytes_max:
                self._forget(next(iter(self._answers)))

    def _forget(self, question: bytes) -> None:
        answer = self._answers.pop(question, None)
        if answer is not None:
            self._bytes -= len(question) + len(answer)


def _waited(get: Callable[[bytes], bytes | None], question: bytes) -> bytes | None:
    """`get(question)`, without holding up the event loop: with PostgreSQL, questions run there (in a greenlet of SQLAlchemy's), with SQLite in
    threads."""
    if not in_greenlet():
        return get(question)
    return await_only(asyncio.get_running_loop().run_in_executor(None, get, question))
