"""Helpers for tests that depend on the change signal."""

import asyncio

from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick.services.sql.changes import FALLBACK_S, Topic, Watch, announce
from tallystick.services.sql.leases import Lease
from tests.work_counts import count_work


async def wait_until_listening(database) -> None:
    """Wait until the database receives notifications. Until then, its watchers poll."""
    watch = database.watch(Topic.LEASE)
    async with asyncio.timeout(TIMEOUT_S):
        while not database._changes.is_connected:
            await watch.wait()


async def check_loops_are_idle(database, loops, watch_count, index_empty_block, monkeypatch):
    """Run loops, and check that empty blocks and lease renewals cause no query in any of them.

    Pauses and fallback timeouts are disabled, so a loop that polls more often never comes to rest.
    """
    wait, signal = Watch.wait, database._changes

    def wait_without_fallback(watch, timeout_s=FALLBACK_S, interval_s=0.0):
        return wait(watch, 3_600 if timeout_s >= FALLBACK_S else 0)

    def count_resting_watches():
        return sum(
            watch._seen_count == watch._count_changes() and not watch._woken.is_set()
            for watch in signal.waiting
        )

    async def wait_until_at_rest():
        barrier = database.watch(Topic.LEASE)
        await database.write(announce, Topic.LEASE)
        await barrier.wait()
        await wait_until_async(lambda: count_resting_watches() == watch_count)

    await index_empty_block()  # with any earlier blocks
    await wait_until_listening(database)
    monkeypatch.setattr(Watch, "wait", wait_without_fallback)
    async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as group:
        tasks = [group.create_task(loop) for loop in loops]
        for _ in range(2):  # the last commit of a loop's first pass may wake another
            await wait_until_at_rest()
        with count_work(database) as work:
            for _ in range(3):
                await index_empty_block()
                await Lease(database, "job").try_acquire()
                await wait_until_at_rest()
        for task in tasks:
            task.cancel()
    assert {"reads", "durable commits", "fsyncs"}.isdisjoint(work.counts), work.describe()
