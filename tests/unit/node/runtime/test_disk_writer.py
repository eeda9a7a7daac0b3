"""Tests for the disk writer thread: pending batches share one sync, the database is written before
the double-sign guard, completions arrive in order, and failures are not retried.
"""

import asyncio
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from queue import SimpleQueue

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick.common.errors import OperationalError
from tallystick.node.core.effects import DiskBatch
from tallystick.node.runtime import disk_writer
from tallystick.node.runtime.disk_health import DiskHealth
from tallystick.node.runtime.disk_writer import (
    BATCHES_PER_WRITE_MAX,
    DEFERRED_ROWS_MAX,
    DiskWriter,
    GroupCommit,
)
from tallystick.node.storage.memory_store import MemoryGuard, MemoryStore


@dataclass
class FakeDisk:
    """A fake store and double-sign guard that log to one list. The first write blocks on `gate` to
    simulate a slow disk.
    """

    log: list[str] = field(default_factory=list)
    gate: threading.Event = field(default_factory=threading.Event)
    store: MemoryStore = field(default_factory=MemoryStore)
    guard: MemoryGuard = field(default_factory=MemoryGuard)
    entered: threading.Event = field(default_factory=threading.Event)
    full: bool = False

    @property
    def mark(self) -> int:
        return self.store.mark

    def stage(self, pairs: Mapping[bytes, bytes | None]) -> None:
        self.store.stage(pairs)

    def write(self, batches: Sequence[Mapping[bytes, bytes | None]]) -> None:
        self.entered.set()
        self.gate.wait(TIMEOUT_S)
        self.log.append(f"database {len(batches)}")
        if self.full:
            raise OperationalError("the database cannot write: no space left")
        self.store.write(batches)

    def release(self, mark: int) -> None:
        self.store.release(mark)


class FakeGuard:
    def __init__(self, log: list[str]) -> None:
        self.log = log

    def write(self, record: bytes) -> None:
        self.log.append(f"guard {record.decode()}")

    def sync(self) -> None:
        self.log.append("guard synced")


class WriteListener:
    """Records the completions and errors reported to the event loop."""

    def __init__(self) -> None:
        self.tokens: list[int] = []
        self.errors: list[Exception] = []
        self.changed = asyncio.Event()

    def on_written(self, commit: GroupCommit) -> None:
        self.tokens += commit.tokens
        self.changed.set()

    def on_error(self, error: Exception) -> None:
        self.errors.append(error)
        self.changed.set()


def submit_batches(disk: FakeDisk, writer: DiskWriter, tokens: Sequence[int]) -> None:
    for token in tokens:
        pairs = {b"newest": b"%d" % token}
        disk.stage(pairs)
        writer.enqueue(DiskBatch(token, pairs, b"record-%d" % token))


async def test_pending_batches_are_written_together_with_latest_guard_record() -> None:
    disk, listener = FakeDisk(), WriteListener()
    writer = DiskWriter(disk, FakeGuard(disk.log), guard_sync_s=60)
    writer.start(listener.on_written, listener.on_error)
    submit_batches(disk, writer, [1])
    await asyncio.to_thread(disk.entered.wait, 10)
    submit_batches(disk, writer, [2, 3, 4])
    disk.gate.set()
    await writer.stop()
    first_write, grouped_write = ["database 1", "guard record-1"], ["database 3", "guard record-4"]
    assert disk.log == [*first_write, *grouped_write, "guard synced"]
    assert listener.tokens == [1, 2, 3, 4]
    assert disk.store.snapshot() == {b"newest": b"4"}


async def test_batch_without_waiter_is_deferred_until_next_write_or_shutdown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(disk_writer, "DEFER_SECONDS", 60)
    disk, listener = FakeDisk(), WriteListener()
    disk.gate.set()
    writer = DiskWriter(disk, FakeGuard(disk.log), guard_sync_s=60)
    writer.start(listener.on_written, listener.on_error)
    writer.enqueue(DiskBatch(1, {b"final": b"1"}, awaited=False))
    assert not await asyncio.to_thread(disk.entered.wait, 0.05)
    submit_batches(disk, writer, [2])
    while len(listener.tokens) < 2:
        listener.changed.clear()
        await listener.changed.wait()
    writer.enqueue(DiskBatch(3, {b"final": b"3"}, awaited=False))
    await writer.stop()
    assert disk.store.snapshot() == {b"final": b"3", b"newest": b"2"}
    assert listener.tokens == [1, 2, 3]


@pytest.mark.parametrize(
    ("rows", "delay_s", "is_read"),
    [(1, 0.001, False), (DEFERRED_ROWS_MAX + 1, 60, False), (1, 60, True)],
)
async def test_deferred_batch_is_flushed_when_overdue_or_large_or_read(
    rows: int, delay_s: float, is_read: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_writer, "DEFER_SECONDS", delay_s)
    disk, listener = FakeDisk(), WriteListener()
    disk.gate.set()
    writer = DiskWriter(disk, None)
    writer.start(listener.on_written, listener.on_error)
    writer.enqueue(DiskBatch(1, {b"%d" % index: b"v" for index in range(rows)}, awaited=False))
    if is_read:
        writer.expedite()
    await asyncio.wait_for(listener.changed.wait(), TIMEOUT_S)
    assert listener.tokens == [1]
    await writer.stop()


async def test_read_from_another_thread_during_flush_repeats_no_batch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class PreemptedQueue(SimpleQueue):
        """Lets the event loop flush a second batch while another thread is inside `put`."""

        def put(self, batch: DiskBatch | None) -> None:
            super().put(batch)
            if batch is None:
                return
            queued_tokens.append(batch.token)
            if threading.current_thread() is not loop_thread:
                loop.call_soon_threadsafe(preempted.set)
                resumed.wait(TIMEOUT_S)

    loop, loop_thread = asyncio.get_running_loop(), threading.current_thread()
    preempted, resumed, queued_tokens = asyncio.Event(), threading.Event(), []
    monkeypatch.setattr(disk_writer, "DEFER_SECONDS", 3_600)
    monkeypatch.setattr(disk_writer, "SimpleQueue", PreemptedQueue)
    listener, writer = WriteListener(), DiskWriter(MemoryStore(), None)
    writer.start(listener.on_written, listener.on_error)
    writer.enqueue(DiskBatch(1, {b"checkpoint": b"1"}, awaited=False))

    read = loop.run_in_executor(None, writer.expedite)
    read.add_done_callback(lambda _: preempted.set())
    await preempted.wait()
    assert queued_tokens == [1]
    writer.enqueue(DiskBatch(2, {b"vote": b"2"}))
    await writer.stop()
    resumed.set()
    await read

    assert queued_tokens == listener.tokens == [1, 2]


async def test_failure_after_write_is_reported_once_and_ends_completions() -> None:
    class BrokenStore(MemoryStore):
        def release(self, mark: int) -> None:
            if not listener.errors:
                raise OperationalError("cannot release")

    listener, writer = WriteListener(), DiskWriter(BrokenStore(), None)
    writer.start(listener.on_written, listener.on_error)
    for token in range(BATCHES_PER_WRITE_MAX + 1):
        writer.enqueue(DiskBatch(token, {}))
    await writer.stop()
    assert ([str(error) for error in listener.errors], listener.tokens) == (["cannot release"], [])


async def test_health_reports_duration_of_running_write(tmp_path: Path) -> None:
    disk, listener, now_s = FakeDisk(), WriteListener(), [100.0]
    health = DiskHealth(tmp_path, lambda: now_s[0])
    writer = DiskWriter(disk, None, health=health)
    writer.start(listener.on_written, listener.on_error)
    disk.stage({b"newest": b"1"})
    writer.enqueue(DiskBatch(1, {b"newest": b"1"}))
    await asyncio.to_thread(disk.entered.wait, 10)
    now_s[0] += 7
    assert health.write_latency_s() == 7
    disk.gate.set()
    await writer.stop()
    assert (health.write_latency_s(), health.list_problems()) == (7, ())


async def test_guard_file_is_synced_on_time_under_load() -> None:
    disk, listener = FakeDisk(), WriteListener()
    writer = DiskWriter(disk, FakeGuard(disk.log), guard_sync_s=0)
    writer.start(listener.on_written, listener.on_error)
    submit_batches(disk, writer, [1])
    await asyncio.to_thread(disk.entered.wait, 10)
    submit_batches(disk, writer, [2, 3])
    disk.gate.set()
    while "guard record-3" not in disk.log:
        listener.changed.clear()
        await listener.changed.wait()
    assert disk.log[:3] == ["database 1", "guard record-1", "guard synced"]
    await writer.stop()
    assert disk.log[-1] == "guard synced"


async def test_guard_file_is_synced_when_idle() -> None:
    disk, synced = FakeDisk(), asyncio.Event()
    loop, listener = asyncio.get_running_loop(), WriteListener()

    class SignallingGuard(FakeGuard):
        def sync(self) -> None:
            loop.call_soon_threadsafe(synced.set)

    writer = DiskWriter(disk, SignallingGuard(disk.log), guard_sync_s=0.01)
    writer.start(listener.on_written, listener.on_error)
    disk.gate.set()
    submit_batches(disk, writer, [1])
    await synced.wait()
    await writer.stop()


async def test_reads_see_staged_values_before_sync() -> None:
    disk, listener = FakeDisk(), WriteListener()
    writer = DiskWriter(disk, None)
    writer.start(listener.on_written, listener.on_error)
    for token in range(1, 4):
        pairs = {b"k": b"%d" % token}
        disk.stage(pairs)
        writer.enqueue(DiskBatch(token, pairs))
        assert disk.store.get(b"k") == b"%d" % token
    disk.gate.set()
    await writer.stop()
    assert disk.store.get(b"k") == b"3"


async def test_group_commit_size_is_limited() -> None:
    disk, listener = FakeDisk(), WriteListener()
    writer = DiskWriter(disk, None)
    writer.start(listener.on_written, listener.on_error)
    writer.enqueue(DiskBatch(0, {b"k": b"v"}))
    await asyncio.to_thread(disk.entered.wait, 10)
    for token in range(1, BATCHES_PER_WRITE_MAX + 2):
        writer.enqueue(DiskBatch(token, {b"k": b"v"}))
    disk.gate.set()
    await writer.stop()
    assert disk.log == ["database 1", f"database {BATCHES_PER_WRITE_MAX}", "database 1"]
    assert listener.tokens == list(range(BATCHES_PER_WRITE_MAX + 2))


async def test_empty_batch_completes_without_write() -> None:
    disk, listener = FakeDisk(), WriteListener()
    disk.gate.set()
    writer = DiskWriter(disk, None)
    writer.start(listener.on_written, listener.on_error)
    writer.enqueue(DiskBatch(1, {}))
    await writer.stop()
    assert (disk.log, listener.tokens) == ([], [1])


async def test_failed_sync_is_reported_once_and_stops_writes() -> None:
    disk, listener = FakeDisk(full=True), WriteListener()
    writer = DiskWriter(disk, FakeGuard(disk.log))
    writer.start(listener.on_written, listener.on_error)
    submit_batches(disk, writer, [1])
    await asyncio.to_thread(disk.entered.wait, 10)
    disk.gate.set()
    await listener.changed.wait()
    submit_batches(disk, writer, [2, 3])
    await writer.stop()
    assert disk.log == ["database 1"]  # no guard write and no retry
    assert [str(error) for error in listener.errors] == ["the database cannot write: no space left"]
    assert listener.tokens == []
    assert disk.store.get(b"newest") == b"3"  # the core can still read its staged writes


async def test_writing_guard_record_without_guard_file_fails() -> None:
    disk, listener = FakeDisk(), WriteListener()
    disk.gate.set()
    writer = DiskWriter(disk, None)
    writer.start(listener.on_written, listener.on_error)
    submit_batches(disk, writer, [1])
    await listener.changed.wait()
    await writer.stop()
    assert "no guard" in str(listener.errors[0])


async def test_unstarted_writer_stops_immediately() -> None:
    disk = FakeDisk()
    writer = DiskWriter(disk, None)
    submit_batches(disk, writer, [1])
    async with asyncio.timeout(TIMEOUT_S):
        await writer.stop()
    assert disk.log == [], "nobody was there to write it"


@pytest.mark.parametrize("count", [1, 200])
async def test_stop_flushes_pending_batches(count: int) -> None:
    disk, listener = FakeDisk(), WriteListener()
    disk.gate.set()
    writer = DiskWriter(disk, None)
    writer.start(listener.on_written, listener.on_error)
    for token in range(count):
        writer.enqueue(DiskBatch(token, {b"k": b"%d" % token}))
    await writer.stop()
    assert listener.tokens == list(range(count))
