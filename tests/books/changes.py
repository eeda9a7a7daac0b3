"""Helpers for tests that depend on the change signal."""

import asyncio

from tallystick.services.db.changes import Topic


async def wait_until_listening(database) -> None:
    """Wait until the database receives notifications. Until then, its watchers poll."""
    watch = database.watch(Topic.LEASE)
    async with asyncio.timeout(60):
        while not database._changes.is_connected:
            await watch.wait()
