"""Prunes a running node's ledger incrementally when `[storage] archive` is set. `ledger prune` does
the same for a stopped node.

A worker thread reads a range of immutable rows and archives it. The core is then notified
(`events.Forget`) and deletes the rows with its other writes, so the node still has a single writer.
A crash leaves each block in the ledger, the archive or both, and pruning resumes at the next start.

This module throttles the work, and `pruner` decides what may be pruned.
"""

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog

from tallystick.common.background_tasks import in_background
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Genesis
from tallystick.node.core.ports import Pairs, Store
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import next_prunable_range, next_windows

PAUSE_FACTOR: Final = 4
"""Pause after each block range, as a multiple of its processing time. Pruning thus uses a fifth of
a core; full load requires a twentieth.
"""
PRUNE_SPEED_RATIO_MIN: Final = 2
"""Minimum ratio of pruning speed to block production speed. It overrides `PAUSE_FACTOR`, because on
an overloaded machine a fifth of a core is not enough and the disk would fill.
"""
IDLE_PAUSE_DIVISOR: Final = 32
"""The maximum payment validity divided by this is the pause when nothing is left to prune (45
minutes for one day). Without it, every block would get its own archive file.
"""
ERROR_PAUSE_S: Final = 60.0
"""Pause after an error, such as a full archive disk."""

STEP_S: Final = 0.02
"""Pause between deletion writes, to leave the disk writer free for new blocks."""

_log = structlog.get_logger("pruning")


@dataclass(frozen=True, slots=True)
class PendingDeletions:
    """Ledger rows that are ready to be pruned, split into batches that each take one database
    write.
    """

    read_at: int
    steps: list[Pairs]
    is_all: bool = False
    """True if nothing else can be pruned at present."""
    came_in_s: float = math.inf
    """Time that the network took to produce these blocks, in seconds."""


class Pruner:
    """Background service that prunes a node's ledger. Call its methods on the event loop thread."""

    def __init__(
        self,
        next_gone: Callable[[], PendingDeletions | None],
        forget: Callable[[Pairs, int], None],
        gather_s: float,
    ) -> None:
        """Create the pruner.

        `next_gone` runs on a worker thread, durably archives the next rows and returns their
        deletions. `forget` passes deletions to the core. `gather_s` is the pause when nothing is
        left to prune.
        """
        self._next_gone = next_gone
        self._forget = forget
        self._gather_s = gather_s
        self._stopping = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        self._task = in_background(self._serve(), "pruning")

    async def stop(self) -> None:
        """Stop after the current block range, because the database must not be closed during a
        read.
        """
        self._stopping.set()
        if self._task is not None:
            await self._task

    async def _serve(self) -> None:
        pause_s = 0.0
        while not await self._stopped_within(pause_s):
            pause_s = await self.piece()

    async def piece(self) -> float:
        """Prune the next block range, if any, and return the seconds to wait before the next
        one.
        """
        began_s = time.monotonic()
        try:
            gone = await asyncio.to_thread(self._next_gone)
        except OperationalError as error:
            _log.error("not pruned", error=str(error))
            return ERROR_PAUSE_S
        except Exception:  # noqa: BLE001  # if this went unreported, the disk would fill
            _log.exception("not pruned")
            return ERROR_PAUSE_S
        if gone is None:
            return self._gather_s
        took_s = time.monotonic() - began_s
        for pairs in gone.steps:
            self._forget(pairs, gone.read_at)
            if await self._stopped_within(STEP_S):
                break
        if gone.is_all:
            return self._gather_s
        due_s = began_s + gone.came_in_s / PRUNE_SPEED_RATIO_MIN - time.monotonic()
        return max(0.0, min(PAUSE_FACTOR * took_s, due_s))

    async def _stopped_within(self, seconds: float) -> bool:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._stopping.wait(), seconds)
        return self._stopping.is_set()


def archiving(
    store: Store,
    genesis: Genesis,
    archive: Callable[[], Archive],
    keep_ms: int,
    may_be_retaken: Callable[[int], bool] = lambda time_ms: True,
) -> Callable[[], PendingDeletions | None]:
    """Return a function that archives the next range of old blocks and returns the ledger rows to
    delete. The background pruner calls it repeatedly.

    `archive` returns the archive with the current encryption key. See `next_prunable_range` for the
    other arguments.
    """

    def next_gone() -> PendingDeletions | None:
        windows = next_windows(store, genesis)
        if windows:
            return PendingDeletions(0, windows)
        piece = next_prunable_range(store, genesis, keep_ms, may_be_retaken)
        if piece is None:
            return None
        archive().keep(piece.first, piece.last, piece.rows)
        _log.debug("archived", first=piece.first, last=piece.last)
        return PendingDeletions(
            piece.read_at, piece.steps, not piece.is_full, piece.span_ms / 1_000
        )

    return next_gone
