"""The thread that writes the node's state changes to disk in batches and reports, in order, when
each batch is durable.

It writes the database first, then the double-sign guard record. It uses group commit: all queued
batches go into one synced write, so a slow disk produces larger writes instead of a longer queue.
The double-sign guard file is synced shortly afterwards. This is safe because the durable batch
contains the same record, and startup uses the newer of the two.

A small batch that nothing waits for is delayed until an awaited batch follows or the ledger is
read, and for at most `DEFER_SECONDS`. Batches are never reordered, so the core sees only a slower
write.

Any error stops the writer. A failed fsync is never retried, because the kernel may drop the pages
and report success on the next call. `event_loop` sends the messages that were waiting for each
batch.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Protocol

from tallystick.common.errors import OperationalError, require_present
from tallystick.node.core.effects import DiskBatch
from tallystick.node.runtime.disk_health import DiskHealth

BATCHES_PER_WRITE_MAX = 64
"""Maximum batches merged into one synced write. Limits the latency of the first batch."""

GUARD_SYNC_SECONDS = 0.1
"""Maximum time by which the double-sign guard file can lag behind the database after a power
failure.
"""

DEFER_SECONDS = 0.02
"""Maximum delay of a batch that nothing waits for. From 50 payments per second, a vote usually
follows within this time, and the two share one sync.
"""

DEFERRED_ROWS_MAX = 64
"""Maximum rows of a delayed batch. A larger one would delay the vote that shares its sync."""


class DurableStore(Protocol):
    """The database interface that the disk writer uses."""

    @property
    def mark(self) -> int: ...

    def write(self, batches: Sequence[Mapping[bytes, bytes | None]]) -> None:
        """Write all batches as one atomic, synced write. Called on the writer thread."""
        ...

    def release(self, mark: int) -> None: ...


class DurableGuard(Protocol):
    """Interface of the double-sign guard file, which is stored next to the vote key."""

    def write(self, record: bytes) -> None:
        """Write the record so that it survives a process crash. Called on the writer thread."""
        ...

    def sync(self) -> None:
        """Sync the latest record so that it survives a power failure. Called on the writer
        thread.
        """
        ...


@dataclass(frozen=True, slots=True)
class GroupCommit:
    """The result of one group commit: the ids of the write batches that became durable, and how
    long the write took.
    """

    tokens: tuple[int, ...]
    sync_seconds: float


class BatchWriter(Protocol):
    """The disk writer interface that the driver uses."""

    def start(
        self, on_written: Callable[[GroupCommit], None], on_error: Callable[[Exception], None]
    ) -> None:
        """Start the disk writer, with callbacks for completed writes and for errors.

        `on_written` is called on the event loop with the batches' ids (`tokens`), in the order in
        which the batches were queued. No callbacks follow `on_error`.
        """
        ...

    def enqueue(self, batch: DiskBatch) -> None: ...

    def expedite(self) -> None:
        """Start writing the batches that were delayed because nothing waited for them.

        Any thread may call this, because it is a side effect of reading.
        """
        ...

    async def stop(self) -> None:
        """Write all queued batches, then stop."""
        ...


class DiskWriter:
    """Writes batches to disk on a dedicated thread.

    Implements `BatchWriter`. Call `enqueue` only on the event loop thread.
    """

    def __init__(
        self,
        store: DurableStore,
        guard: DurableGuard | None,
        guard_sync_s: float = GUARD_SYNC_SECONDS,
        health: DiskHealth | None = None,
    ) -> None:
        """Create the disk writer.

        `guard` is the double-sign guard file, or None for an observer, which does not sign.
        `health` is notified of each write.
        """
        self._store = store
        self._guard = guard
        self._guard_sync_s = guard_sync_s
        self._health = health
        self._thread_queue: SimpleQueue[DiskBatch | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="disk-writer", daemon=True)
        self._guard_due_s: float | None = None
        """Deadline for syncing the double-sign guard file, or None if it is already synced."""
        self._marks: dict[int, int] = {}
        self._queued: list[DiskBatch | None] = []
        """What the event loop has not passed to the thread yet, in order."""
        self._flush_timer: asyncio.TimerHandle | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._loop_thread: threading.Thread | None = None
        self._has_failed = False
        self._stopped: asyncio.Event | None = None
        self._on_written: Callable[[GroupCommit], None] = lambda commit: None
        self._on_error: Callable[[Exception], None] = lambda error: None

    def start(
        self, on_written: Callable[[GroupCommit], None], on_error: Callable[[Exception], None]
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.current_thread()
        self._stopped = asyncio.Event()
        self._on_written, self._on_error = on_written, on_error
        self._thread.start()

    def enqueue(self, batch: DiskBatch) -> None:
        """Queue a batch of database changes for the writer thread.

        The batch must already be staged in the store. It reaches the writer thread only after the
        event loop has sent this iteration's frames. Otherwise the thread would hold the GIL and
        delay messages to peers.
        """
        self._marks[batch.token] = self._store.mark
        self._queued.append(batch)
        loop = asyncio.get_running_loop()
        if batch.awaited or len(batch.pairs) > DEFERRED_ROWS_MAX:
            loop.call_soon(self._flush_to_thread)
        elif self._flush_timer is None:
            self._flush_timer = loop.call_later(DEFER_SECONDS, self._flush_to_thread)

    def expedite(self) -> None:
        if self._flush_timer is None or self._loop is None:
            return
        if threading.current_thread() is self._loop_thread:
            self._flush_to_thread()
        else:  # two threads that flush concurrently would repeat or lose a batch
            _call_on_loop(self._loop, self._flush_to_thread)

    def _flush_to_thread(self) -> None:
        if self._flush_timer is not None:
            self._flush_timer.cancel()
            self._flush_timer = None
        for batch in self._queued:
            self._thread_queue.put(batch)
        self._queued.clear()

    async def stop(self) -> None:
        """Write all queued batches, then stop the thread."""
        if self._stopped is None:
            return
        self._queued.append(None)
        self._flush_to_thread()
        await self._stopped.wait()
        self._thread.join()

    def _run(self) -> None:
        loop = require_present(self._loop, "the disk writer has no event loop")
        try:
            while batches := self._collect_batches():
                started_s = time.perf_counter()
                self._run_timed(self._write_batches, batches)
                elapsed_s = time.perf_counter() - started_s
                commit = GroupCommit(tuple(batch.token for batch in batches), elapsed_s)
                _call_on_loop(loop, self._on_durable, commit)
            self._sync_guard()
        except Exception as error:  # noqa: BLE001  # after any failure, no later write is durable
            _call_on_loop(loop, self._report_failure, error)
        finally:
            stopped = require_present(self._stopped, "the disk writer was never started")
            _call_on_loop(loop, stopped.set)

    def _collect_batches(self) -> list[DiskBatch]:
        """Wait for at least one batch and return the queued batches, or an empty list if the thread
        should stop.
        """
        batch = self._wait_for_batch()
        batches: list[DiskBatch] = []
        while batch is not None:
            batches.append(batch)
            if len(batches) == BATCHES_PER_WRITE_MAX:
                break
            try:
                batch = self._thread_queue.get_nowait()
            except Empty:
                break
        if batch is None and batches:
            self._thread_queue.put(None)  # requeue the stop signal, to write these batches first
        return batches

    def _wait_for_batch(self) -> DiskBatch | None:
        """Wait for the next batch and return it, or None to stop. Syncs the double-sign guard file
        when due, even if no batch arrives.
        """
        if self._guard_due_s is not None:
            remaining_s = self._guard_due_s - time.monotonic()
            if remaining_s > 0:
                try:
                    return self._thread_queue.get(timeout=remaining_s)
                except Empty:
                    pass
            self._sync_guard()
        return self._thread_queue.get()

    def _sync_guard(self) -> None:
        if self._guard is not None and self._guard_due_s is not None:
            self._run_timed(self._guard.sync)
            self._guard_due_s = None

    def _run_timed(self, write: Callable[..., None], *args: object) -> None:
        """Call `write`, and report its start and end to the disk health monitor.

        A failed write is never marked as ended, so the halting node's last report points to the
        disk.
        """
        if self._health is not None:
            self._health.begin_write()
        write(*args)
        if self._health is not None:
            self._health.end_write()

    def _write_batches(self, batches: Sequence[DiskBatch]) -> None:
        row_batches = [batch.pairs for batch in batches if batch.pairs]
        if row_batches:
            self._store.write(row_batches)
        guard_records = [batch.guard for batch in batches if batch.guard is not None]
        if guard_records:
            if self._guard is None:
                raise OperationalError(
                    "cannot save a double-sign guard record (the record of this node's "
                    "votes), because this node has no guard file"
                )
            self._guard.write(guard_records[-1])
            if self._guard_due_s is None:
                self._guard_due_s = time.monotonic() + self._guard_sync_s

    def _on_durable(self, commit: GroupCommit) -> None:
        """Drop the in-memory copies of batches that are now on disk, then notify the caller that
        they are durable. Runs on the event loop.
        """
        if self._has_failed:
            return
        try:
            for token in commit.tokens:
                self._store.release(self._marks.pop(token))
            self._on_written(commit)
        except Exception as error:  # noqa: BLE001  # the event loop would only log it
            self._report_failure(error)

    def _report_failure(self, error: Exception) -> None:
        if not self._has_failed:
            self._has_failed = True
            self._on_error(error)


def _call_on_loop(
    loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *args: object
) -> None:
    try:
        loop.call_soon_threadsafe(callback, *args)
    except RuntimeError:
        # The event loop is closed, so the process is exiting and there is nothing to notify.
        return
