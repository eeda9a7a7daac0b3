"""Leases select one process, and a frozen process loses its lease and its locks."""

import asyncio
import signal
import subprocess
import sys
from contextlib import asynccontextmanager

import pytest
from sqlalchemy import text, update

from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.services.sql import leases, session_monitor
from tallystick.services.sql.changes import Watch
from tallystick.services.sql.connections import READERS, open_database
from tallystick.services.sql.errors import Unreachable
from tallystick.services.sql.leases import LEASES, Lease, LeaseLost

HOLDER = """
import asyncio, sys, time
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.leases import Lease

async def main():
    database = open_database(sys.argv[1])
    lease = Lease(database, "job", 0.1)
    await lease.try_acquire()

    def stay_busy(connection):
        lease.check_held(connection)
        print("locked", flush=True)
        time.sleep(5)
        lease.check_held(connection)
        print("alive", flush=True)
        time.sleep(600)

    await database.write(stay_busy)

asyncio.run(main())
"""


@pytest.fixture
async def database(url, monkeypatch):
    monkeypatch.setattr(leases, "POLL_S", 0.02)
    instance = open_database(url)
    yield instance
    await instance.close()


@pytest.fixture
async def postgres(server):
    url = server.create_database()
    instance = open_database(url)
    yield url, instance
    await instance.close()


@asynccontextmanager
async def running(lease, events):
    async def work():
        events.put_nowait("started")
        try:
            await asyncio.Event().wait()
        finally:
            events.put_nowait("cancelled")

    task = asyncio.create_task(lease.run_while_held(work))
    try:
        async with asyncio.timeout(TIMEOUT_S):
            yield
    finally:
        await cancel_and_wait(task)


async def test_work_stops_when_the_lease_is_taken_and_resumes_after_its_release(database):
    lease, events = Lease(database, "job", 1.5), asyncio.Queue()
    async with running(lease, events):
        assert await events.get() == "started"
        await database.write(lease.check_held)
        take = update(LEASES).values(holder="other", expires_ms=2**60)
        await database.write(lambda connection: connection.execute(take))
        assert await events.get() == "cancelled"
        assert not lease.is_held
        with pytest.raises(LeaseLost):
            await database.write(lease.check_held)
        await database.write(lambda connection: connection.execute(take.values(expires_ms=0)))
        assert await events.get() == "started"


async def test_only_sqlite_lets_a_new_process_take_a_held_lease(database, url):
    first, second = Lease(database, "job", 600), Lease(database, "job", 600)
    assert await first.try_acquire()
    is_sqlite = url.startswith("sqlite")
    assert await second.try_acquire() == is_sqlite
    holder, standby = (second, first) if is_sqlite else (first, second)
    assert not await standby.try_acquire()
    assert await holder.run_while_held(lambda: asyncio.sleep(0, "result")) == "result"
    assert await standby.try_acquire()


async def test_impaired_holder_yields_only_to_a_healthy_standby(postgres):
    _, database = postgres
    impaired = {"first", "second"}
    first, second = (
        Lease(database, "job", 600, lambda name=name: name in impaired)
        for name in ("first", "second")
    )
    assert [await lease.try_acquire() for lease in (first, second, first)] == [True, False, True]
    impaired.remove("second")
    assert [await lease.try_acquire() for lease in (second, first)] == [True, False]
    impaired ^= {"first", "second"}  # as a standby, the first cannot tell that its fault remains
    assert [await lease.try_acquire() for lease in (second, first)] == [True, False]


async def test_work_stops_when_the_lease_cannot_be_renewed(postgres, monkeypatch):
    _, database = postgres
    lease, events = Lease(database, "job", 1), asyncio.Queue()
    async with running(lease, events):
        assert await events.get() == "started"
        monkeypatch.setattr(database, "write_lease", lambda *_: asyncio.Event().wait())
        assert await events.get() == "cancelled"


async def test_lease_is_renewed_while_requests_use_all_connections(postgres):
    _, database = postgres
    started = asyncio.Semaphore(0)

    def occupy(connection):
        started.release()
        connection.execute(text("SELECT pg_sleep(600)"))

    requests = [asyncio.create_task(database.write(occupy)) for _ in range(READERS)]
    for _ in requests:
        await started.acquire()
    assert await Lease(database, "job", 600).try_acquire()
    for request in requests:
        await cancel_and_wait(request)


async def test_busy_process_keeps_its_locks_and_frozen_process_loses_them(postgres):
    url, database = postgres
    standby = Lease(database, "job")
    with subprocess.Popen([sys.executable, "-c", HOLDER, url], stdout=subprocess.PIPE) as holder:
        try:
            assert await asyncio.to_thread(holder.stdout.readline) == b"locked\n"
            await standby.try_acquire()  # starts this process's monitor
            assert await asyncio.to_thread(holder.stdout.readline) == b"alive\n"
            assert not await standby.try_acquire()
            holder.send_signal(signal.SIGSTOP)
            before_idle_timeout_s = 40  # the server itself ends the session later
            await wait_until_async(standby.try_acquire, timeout_s=before_idle_timeout_s)
        finally:
            holder.kill()


async def test_query_on_a_former_primary_is_aborted(postgres):
    url, database = postgres
    connections = session_monitor.get_session_monitor(url)._connections

    def wait_on_former_primary(connection):
        driver = connection.connection.driver_connection
        connections[driver] = connections[driver][0], "another server's start time"
        connection.execute(text("SELECT pg_sleep(60)"))

    with pytest.raises(Unreachable):
        await database.write(wait_on_former_primary)
    assert await database.write(leases.read_clock_ms) > 0


async def test_error_during_cleanup_does_not_replace_a_cancellation(postgres):
    """A job would retry instead of ending, and its instance would never stand by."""
    _, database = postgres
    has_started = asyncio.Event()

    def lose_connection_during_cleanup(connection):
        has_started.set()
        try:
            connection.execute(text("SELECT pg_sleep(60)"))
        finally:
            raise ConnectionResetError

    task = asyncio.create_task(database.write(lose_connection_during_cleanup))
    await has_started.wait()
    await cancel_and_wait(task)
    assert task.cancelled()
    assert await database.write(leases.read_clock_ms) > 0


async def test_standby_tries_again_when_the_lease_expires(postgres, monkeypatch):
    _, database = postgres
    monkeypatch.setattr(leases, "POLL_S", 3_600)
    assert await Lease(database, "job", 1).try_acquire()
    events = asyncio.Queue()
    timeouts_s = []

    async def wait(_watch, timeout_s):
        timeouts_s.append(timeout_s)
        await asyncio.sleep(timeout_s)

    monkeypatch.setattr(Watch, "wait", wait)
    async with running(Lease(database, "job"), events):
        assert await events.get() == "started"
    assert all(timeout_s <= 1 for timeout_s in timeouts_s)


async def test_work_restarts_after_another_process_held_the_lease_unnoticed(database):
    lease, events = Lease(database, "job", 1.5), asyncio.Queue()
    async with running(lease, events):
        assert await events.get() == "started"
        take_and_release = update(LEASES).values(holder="other", expires_ms=0)
        await database.write(lambda connection: connection.execute(take_and_release))
        assert [await events.get(), await events.get()] == ["cancelled", "started"]
        await database.write(lease.check_held)
