"""A commit wakes the watchers of its topics in every process, and no wake-up is lost."""

import asyncio
import errno
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import Mock

import pytest
from sqlalchemy import delete, text

from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.services.compliance.screening.requests import (
    ScreeningRequest,
    add_requests,
    mark_screened,
)
from tallystick.services.database.migration_runner import migrate
from tallystick.services.database.tables.permanent import PERMANENT_METADATA
from tallystick.services.fraud.shared_files import store_files
from tallystick.services.iso.store.outbox_store import OutboxEntry, add_entries
from tallystick.services.sql import changes, leases, session_monitor
from tallystick.services.sql.changes import Topic, announce
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.leases import Lease, read_clock_ms
from tests.books.changes import wait_until_listening

NEVER_S = 3_600


@asynccontextmanager
async def open_pair(url):
    """Yield a writer and a listening reader."""
    writer, reader = open_database(url), open_database(url)
    try:
        await writer.write(leases.create_lease_table)
        await reader.read(read_clock_ms)
        await wait_until_listening(reader)
        yield writer, reader
    finally:
        await writer.close()
        await reader.close()


async def expect_wakeup(watch):
    await asyncio.wait_for(watch.wait(NEVER_S), TIMEOUT_S)


async def list_published_topics(writer, reader, *works):
    """Run transactions and return their topics. A later notification proves that no more follow."""
    before, barrier = reader._changes.counts.copy(), reader.watch(Topic.LEASE)
    for work in works:
        await asyncio.gather(writer.write(work), return_exceptions=True)
    await writer.write(announce, Topic.LEASE)
    await expect_wakeup(barrier)
    return set(reader._changes.counts - before) - {Topic.LEASE}


async def test_change_wakes_only_its_watchers_even_before_they_wait(url):
    async with open_pair(url) as (writer, reader):
        waiting = asyncio.create_task(expect_wakeup(reader.watch(Topic.LEDGER)))
        unrelated = asyncio.create_task(expect_wakeup(reader.watch(Topic.OUTBOX)))
        busy = reader.watch(Topic.RECORDS, Topic.LEDGER)
        await writer.write_durably(announce, Topic.LEDGER)
        await waiting
        await expect_wakeup(busy)
        again = asyncio.create_task(expect_wakeup(busy))
        await list_published_topics(writer, reader)
        assert not unrelated.done()
        assert not again.done()
        busy.wake()
        await again
        await cancel_and_wait(unrelated)


async def test_only_committed_changes_to_rows_are_published(url):
    def delete_leases(connection):
        changes.change_rows(connection, Topic.RECORDS, delete(leases.LEASES))

    def roll_back(connection):
        announce(connection, Topic.LEDGER)
        raise ValueError

    async with open_pair(url) as (writer, reader):
        quiet = delete_leases, roll_back, Lease(writer, "job")._claim
        assert await list_published_topics(writer, reader, *quiet) == set()
        assert await list_published_topics(writer, reader, delete_leases) == {Topic.RECORDS}


async def test_writers_announce_their_topics(tmp_path):
    vault = Mock(filter_not_erased=set, encrypt_many=lambda items: [b"" for _ in items])
    request = ScreeningRequest(b"key", 1, bytes(20), None, 0, (), ())
    entry = OutboxEntry("out", "name", b"")
    async with open_pair(f"sqlite:///{tmp_path}/books.sqlite") as (writer, reader):
        await writer.write(PERMANENT_METADATA.create_all)
        await writer.write(migrate)
        for write, topic in (
            (partial(add_requests, vault=vault, requests=[request]), Topic.REQUESTS),
            (partial(mark_screened, keys=[request.key]), Topic.SCREENED),
            (partial(add_entries, entries=[entry], now_ms=0), Topic.OUTBOX),
            (partial(store_files, files={"name": b""}), Topic.RECORDS),
        ):
            assert await list_published_topics(writer, reader, write) == {topic}


async def test_busy_watcher_returns_once_per_interval(monkeypatch):
    pauses_s = []

    async def record_pause(seconds):
        pauses_s.append(seconds)

    watch = changes.Watch(changes.ChangeSignal(), [Topic.LEDGER])
    with monkeypatch.context() as patch:
        patch.setattr(asyncio, "sleep", record_pause)
        for _ in range(2):
            watch.wake()
            await watch.wait(interval_s=NEVER_S)
    assert pauses_s == [0, pytest.approx(NEVER_S, abs=TIMEOUT_S)]


async def test_watcher_polls_without_inotify(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EMFILE, "too many instances")

    monkeypatch.setattr(changes, "watch_path", refuse)
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    await database.write(leases.create_lease_table)
    await expect_wakeup(database.watch(Topic.LEDGER))
    await database.close()


async def test_listener_recovers_from_a_lost_connection(server, monkeypatch):
    monkeypatch.setattr(session_monitor, "HEARTBEAT_S", 0.05)
    end_listener = text(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
        f"WHERE application_name = '{session_monitor.MONITOR_NAME}' AND datname = current_database()"
    )
    async with open_pair(server.create_database()) as (writer, reader):
        watch = reader.watch(Topic.LEDGER)
        assert await writer.write(lambda connection: connection.scalar(end_listener))
        await expect_wakeup(watch)  # it may have missed a change
        await wait_until_listening(reader)
        await list_published_topics(writer, reader)


async def test_release_wakes_a_standby(server, monkeypatch):
    monkeypatch.setattr(leases, "POLL_S", NEVER_S)
    async with open_pair(server.create_database()) as (first, second):
        holder, standby = Lease(first, "job", NEVER_S), Lease(second, "job")
        assert await holder.try_acquire()
        takeover = asyncio.create_task(standby.run_while_held(lambda: asyncio.sleep(0, "ran")))
        async with asyncio.timeout(TIMEOUT_S):
            await wait_until_async(lambda: second._changes.waiting)
            await holder.release()
            assert await takeover == "ran"
