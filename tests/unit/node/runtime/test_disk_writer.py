"""Tests for the disk writer thread: pending batches share one sync, the database is written before
the double-sign guard, completions arrive in order, and failures are not retried.
"""

import asyncio
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError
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
class Disk:
    """A fake store and double-sign guard that log to one list. The first write blocks on `gate` to
    simulate a slow disk.
    """

    story: list[str] = field(default_factory=list)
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
        self.gate.wait(10)
        self.story.append(f"database {len(batches)}")
        if self.full:
            raise OperationalError("the database cannot write: no space left")
        self.store.write(batches)

    def release(self, mark: int) -> None:
        self.store.release(mark)


class Guard:
    def __init__(self, story: list[str]) -> None:
        self.story = story

    def write(self, record: bytes) -> None:
        self.story.append(f"guard {record.decode()}")

    def sync(self) -> None:
        self.story.append("guard synced")


class Told:
    """Records the completions and errors reported to the event loop."""

    def __init__(self) -> None:
        self.tokens: list[int] = []
        self.errors: list[Exception] = []
        self.changed = asyncio.Event()

    def on_written(self, written: GroupCommit) -> None:
        self.tokens += written.tokens
        self.changed.set()

    def on_error(self, error: Exception) -> None:
        self.errors.append(error)
        self.changed.set()


def hand_over(disk: Disk, writer: DiskWriter, tokens: Sequence[int]) -> None:
    for token in tokens:
        pairs = {b"newest": b"%d" % token}
        disk.stage(pairs)
        writer.hand_over(DiskBatch(token, pairs, b"record-%d" % token))


async def test_what_waits_for_a_slow_disk_is_written_as_one_batch_with_the_latest_guard_record() -> (
    None
):
    disk, told = Disk(), Told()
    writer = DiskWriter(disk, Guard(disk.story), guard_sync_s=60)
    writer.start(told.on_written, told.on_error)
    hand_over(disk, writer, [1])
    await asyncio.to_thread(disk.entered.wait, 10)
    hand_over(disk, writer, [2, 3, 4])
    disk.gate.set()
    await writer.stop()
    one, three = ["database 1", "guard record-1"], ["database 3", "guard record-4"]
    assert disk.story == [*one, *three, "guard synced"]
    assert told.tokens == [1, 2, 3, 4]
    assert disk.store.snapshot() == {b"newest": b"4"}


async def test_a_batch_that_nothing_waits_for_is_written_with_the_next_one_or_at_the_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(disk_writer, "DEFER_SECONDS", 60)
    disk, told = Disk(), Told()
    disk.gate.set()
    writer = DiskWriter(disk, Guard(disk.story), guard_sync_s=60)
    writer.start(told.on_written, told.on_error)
    writer.hand_over(DiskBatch(1, {b"final": b"1"}, awaited=False))
    assert not await asyncio.to_thread(disk.entered.wait, 0.05)
    hand_over(disk, writer, [2])
    while len(told.tokens) < 2:
        told.changed.clear()
        await told.changed.wait()
    writer.hand_over(DiskBatch(3, {b"final": b"3"}, awaited=False))
    await writer.stop()
    assert disk.store.snapshot() == {b"final": b"3", b"newest": b"2"}
    assert told.tokens == [1, 2, 3]


@pytest.mark.parametrize(
    ("rows", "delay_s", "is_read"),
    [(1, 0.001, False), (DEFERRED_ROWS_MAX + 1, 60, False), (1, 60, True)],
)
async def test_a_batch_that_nothing_waits_for_is_written_alone_if_late_large_or_read(
    rows: int, delay_s: float, is_read: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_writer, "DEFER_SECONDS", delay_s)
    disk, told = Disk(), Told()
    disk.gate.set()
    writer = DiskWriter(disk, None)
    writer.start(told.on_written, told.on_error)
    writer.hand_over(DiskBatch(1, {b"%d" % at: b"v" for at in range(rows)}, awaited=False))
    if is_read:
        writer.expedite()
    await asyncio.wait_for(told.changed.wait(), 30)
    assert told.tokens == [1]
    await writer.stop()


async def test_a_write_that_lasts_is_known_while_it_does(tmp_path: Path) -> None:
    disk, told, now_s = Disk(), Told(), [100.0]
    health = DiskHealth(tmp_path, lambda: now_s[0])
    writer = DiskWriter(disk, None, health=health)
    writer.start(told.on_written, told.on_error)
    disk.stage({b"newest": b"1"})
    writer.hand_over(DiskBatch(1, {b"newest": b"1"}))
    await asyncio.to_thread(disk.entered.wait, 10)
    now_s[0] += 7
    assert health.write_seconds() == 7
    disk.gate.set()
    await writer.stop()
    assert (health.write_seconds(), health.troubles()) == (7, ())


async def test_the_guards_file_is_synced_in_time_however_much_waits() -> None:
    disk, told = Disk(), Told()
    writer = DiskWriter(disk, Guard(disk.story), guard_sync_s=0)
    writer.start(told.on_written, told.on_error)
    hand_over(disk, writer, [1])
    await asyncio.to_thread(disk.entered.wait, 10)
    hand_over(disk, writer, [2, 3])
    disk.gate.set()
    while "guard record-3" not in disk.story:
        told.changed.clear()
        await told.changed.wait()
    assert disk.story[:3] == ["database 1", "guard record-1", "guard synced"]
    await writer.stop()
    assert disk.story[-1] == "guard synced"


async def test_the_guards_file_is_synced_when_nothing_comes_any_more() -> None:
    disk, synced = Disk(), asyncio.Event()
    loop, told = asyncio.get_running_loop(), Told()

    class Tells(Guard):
        def sync(self) -> None:
            loop.call_soon_threadsafe(synced.set)

    writer = DiskWriter(disk, Tells(disk.story), guard_sync_s=0.01)
    writer.start(told.on_written, told.on_error)
    disk.gate.set()
    hand_over(disk, writer, [1])
    await synced.wait()
    await writer.stop()


async def test_reads_see_the_newest_value_whatever_is_durable() -> None:
    disk, told = Disk(), Told()
    writer = DiskWriter(disk, None)
    writer.start(told.on_written, told.on_error)
    for token in range(1, 4):
        pairs = {b"k": b"%d" % token}
        disk.stage(pairs)
        writer.hand_over(DiskBatch(token, pairs))
        assert disk.store.get(b"k") == b"%d" % token
    disk.gate.set()
    await writer.stop()
    assert disk.store.get(b"k") == b"3"


async def test_a_group_is_bounded() -> None:
    disk, told = Disk(), Told()
    writer = DiskWriter(disk, None)
    writer.start(told.on_written, told.on_error)
    writer.hand_over(DiskBatch(0, {b"k": b"v"}))
    await asyncio.to_thread(disk.entered.wait, 10)
    for token in range(1, BATCHES_PER_WRITE_MAX + 2):
        writer.hand_over(DiskBatch(token, {b"k": b"v"}))
    disk.gate.set()
    await writer.stop()
    assert disk.story == ["database 1", f"database {BATCHES_PER_WRITE_MAX}", "database 1"]
    assert told.tokens == list(range(BATCHES_PER_WRITE_MAX + 2))


async def test_a_step_that_keeps_nothing_costs_no_sync_but_keeps_its_place() -> None:
    disk, told = Disk(), Told()
    disk.gate.set()
    writer = DiskWriter(disk, None)
    writer.start(told.on_written, told.on_error)
    writer.hand_over(DiskBatch(1, {}))
    await writer.stop()
    assert (disk.story, told.tokens) == ([], [1])


async def test_a_failed_sync_is_told_once_and_nothing_is_written_after_it() -> None:
    disk, told = Disk(full=True), Told()
    writer = DiskWriter(disk, Guard(disk.story))
    writer.start(told.on_written, told.on_error)
    hand_over(disk, writer, [1])
    await asyncio.to_thread(disk.entered.wait, 10)
    disk.gate.set()
    await told.changed.wait()
    hand_over(disk, writer, [2, 3])
    await writer.stop()
    assert disk.story == ["database 1"]  # no guard write and no retry
    assert [str(error) for error in told.errors] == ["the database cannot write: no space left"]
    assert told.tokens == []
    assert disk.store.get(b"newest") == b"3"  # the core can still read its staged writes


async def test_a_guard_record_on_a_node_without_a_guard_is_an_error() -> None:
    disk, told = Disk(), Told()
    disk.gate.set()
    writer = DiskWriter(disk, None)
    writer.start(told.on_written, told.on_error)
    hand_over(disk, writer, [1])
    await told.changed.wait()
    await writer.stop()
    assert "no guard" in str(told.errors[0])


async def test_a_writer_that_never_started_stops_at_once() -> None:
    disk = Disk()
    writer = DiskWriter(disk, None)
    hand_over(disk, writer, [1])
    async with asyncio.timeout(120):
        await writer.stop()
    assert disk.story == [], "nobody was there to write it"


@pytest.mark.parametrize("count", [1, 200])
async def test_stopping_writes_what_was_handed_over_first(count: int) -> None:
    disk, told = Disk(), Told()
    disk.gate.set()
    writer = DiskWriter(disk, None)
    writer.start(told.on_written, told.on_error)
    for token in range(count):
        writer.hand_over(DiskBatch(token, {b"k": b"%d" % token}))
    await writer.stop()
    assert told.tokens == list(range(count))
