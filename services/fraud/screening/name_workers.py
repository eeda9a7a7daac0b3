"""Searches names in further processes, so that screening can use several cores.

A worker only reports the names that match nothing. The service searches all others itself,
including those of a worker that is still loading, is late or has died.
"""

import asyncio
import math
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from itertools import islice
from typing import Final

import structlog

from tallystick.common.child_processes import follow_parent, spawn_context
from tallystick.common.errors import invariant
from tallystick.services.fraud.screening.entries import decode_entries
from tallystick.services.fraud.screening.name_index import NameIndex
from tallystick.services.fraud.screening.namesakes import PartyDetails
from tallystick.services.fraud.screening.normalization import normalize_name

WAIT_S_MAX: Final = 1.0
"""The longest that the service waits for one answer of a worker."""
NAMES_MIN: Final = 8
"""Fewer names are not worth a message to another process."""
NAMES_MAX: Final = 32
"""The most names that one worker gets at a time. Their searches are wasted if it is late."""

Queries = Mapping[bytes, tuple[str, PartyDetails]]
"""Names with their trusted details, by the key of their result."""
ListContents = Sequence[tuple[str, bytes, bytes]]
"""The name, content and digest of each list."""

log = structlog.get_logger("fraud")

_worker_indexes: list[NameIndex] = []


class NameWorkers:
    """Processes that each index one set of lists. Use it from one event loop.

    They exit once this object is dropped, which is when no search uses those lists any more.
    """

    def __init__(self, count: int, contents: ListContents, threshold: int) -> None:
        self._threshold = threshold
        self._blockers: dict[ProcessPoolExecutor, Future[list[bytes]] | Future[None]] = {}
        """For each worker, the loading or the late search that must end before it gets names."""
        for _ in range(count):
            try:
                worker = ProcessPoolExecutor(1, spawn_context(), follow_parent)
                self._blockers[worker] = worker.submit(_load_indexes, contents)
            except (OSError, BrokenProcessPool) as error:
                log.warning("cannot start a screening process", why=str(error))

    def list_ready(self) -> list[ProcessPoolExecutor]:
        """Return the workers that can take names now."""
        return [worker for worker, blocker in self._blockers.items() if blocker.done()]

    async def find_unmatched_names(self, queries: Queries, wait_s: float) -> list[bytes]:
        """Return the keys of the names for which a worker has found no match within `wait_s`."""
        workers = self.list_ready()[: len(queries) // NAMES_MIN]
        items, deadline_s = iter(queries.items()), time.monotonic() + wait_s
        unmatched: list[bytes] = []

        async def feed_worker(worker: ProcessPoolExecutor) -> None:
            size = min(NAMES_MAX, math.ceil(len(queries) / len(workers)))
            while (
                worker in self.list_ready() and (remaining_s := deadline_s - time.monotonic()) > 0
            ):
                if not (chunk := dict(islice(items, size))):
                    return
                unmatched.extend(await self._search(worker, chunk, min(remaining_s, WAIT_S_MAX)))

        await asyncio.gather(*map(feed_worker, workers))
        return unmatched

    async def _search(
        self, worker: ProcessPoolExecutor, queries: Queries, wait_s: float
    ) -> list[bytes]:
        try:
            search = worker.submit(_find_unmatched_names, queries, self._threshold)
            async with asyncio.timeout(wait_s):
                return await asyncio.shield(asyncio.wrap_future(search))
        except TimeoutError:
            if worker in self._blockers:
                self._blockers[worker] = search
        except Exception as error:  # noqa: BLE001  # the service repeats the search
            log.warning("a screening process has failed", why=type(error).__name__)
            self._blockers.pop(worker, None)
            worker.shutdown(wait=False)
        return []


def _load_indexes(contents: ListContents) -> None:
    """Index all of the lists, or none after an error."""
    _worker_indexes[:] = [
        NameIndex({name: decode_entries(name, content, digest)})
        for name, content, digest in contents
    ]


def _find_unmatched_names(queries: Queries, threshold: int) -> list[bytes]:
    invariant(bool(_worker_indexes), "a screening process has no lists")
    unmatched = []
    for key, (text, details) in queries.items():
        name = normalize_name(text)
        if not any(index.search(name, threshold, details) for index in _worker_indexes):
            unmatched.append(key)
    return unmatched
