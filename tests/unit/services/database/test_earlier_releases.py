"""Runs the code of earlier releases on a database, before and after this release migrates it."""

import asyncio
from subprocess import PIPE

import pytest

from localnet.releases import (
    PREVIOUS_COMMIT,
    PREVIOUS_VERSION,
    find_release_unavailable_reason,
    unpack_previous_release,
)
from localnet.waiting import wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.services.database.migration_runner import has_pending_migrations, migrate
from tallystick.services.sql.session_monitor import is_earlier_release_connected

SERVICE = """
import asyncio, sys
from tallystick.services.{sql}.connections import open_database
from tallystick.services.{sql}.leases import Lease
from tallystick.services.{store}.migration_runner import migrate

async def work():
    print("running", flush=True)
    await asyncio.to_thread(sys.stdin.read)

async def run():
    database = open_database(sys.argv[1])
    try:
        await database.write(migrate)
        await Lease(database, "webhooks").run_while_held(work)
    finally:
        await database.close()

asyncio.run(run())
"""
"""A service that migrates and holds a lease, as `books run` does, until its input ends."""
RELEASES = [
    pytest.param((PREVIOUS_COMMIT, PREVIOUS_VERSION, "sql", "database"), id=PREVIOUS_VERSION),
    *(
        pytest.param(
            (commit, version, "db", "books.database.store"), id=version, marks=pytest.mark.long
        )
        for commit, version in (("c512541", "0.5.0"), ("38c6d2d", "0.4.0"))
    ),
]


@pytest.fixture(scope="module", params=RELEASES)
def earlier_service(request, tmp_path_factory):
    commit, version, sql, store = request.param
    if reason := find_release_unavailable_reason(commit):
        pytest.skip(reason)
    python = unpack_previous_release(tmp_path_factory.mktemp("release"), commit, version)
    return python, "-P", "-c", SERVICE.format(sql=sql, store=store)


async def test_earlier_release_stops_the_migration_and_refuses_its_result(
    earlier_service, url, database
):
    def start():
        command = *earlier_service, url
        return asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE)

    async def has_disconnected():
        return url.startswith("sqlite") or not await database.write(is_earlier_release_connected)

    service = await start()
    try:
        while (line := await service.stdout.readline()) != b"running\n":
            assert line, await service.stderr.read()
        with pytest.raises(OperationalError, match="stop all of the bank's services"):
            await database.write(migrate)
        assert await database.write(has_pending_migrations)
    finally:
        await service.communicate(b"stop")
    await wait_until_async(has_disconnected)
    await database.write(migrate)

    service = await start()
    output, errors = await service.communicate(b"stop")
    assert service.returncode == 1
    assert b"running" not in output
    assert b"migrated by a newer release" in errors
