"""One release uses a database at a time, and a gateway's database is migrated once confirmed."""

import pytest
from sqlalchemy import insert, text, update

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.services.database.migration_runner import (
    check_migration_allowed,
    has_pending_migrations,
    migrate,
)
from tallystick.services.database.tables.gateway import GATEWAY, MESSAGES
from tallystick.services.database.upgrade_confirmation import (
    is_confirmation_due,
    record_confirmation,
    require_confirmation,
)
from tallystick.services.sql import leases, session_monitor
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.postgres_hosts import connect
from tests.books.released_schemas import PREVIOUS_HEADS, create_schema

REGISTRATION = insert(GATEWAY).values(number=1, bank=2, account=b"", holder=b"", renewed_ms=0)
MESSAGE = text(
    f"INSERT INTO {MESSAGES.name} (key, file, name, state, people, sealed, came_ms) "
    "VALUES ('', 1, 'pacs.008', 3, '', '', 1)"
)


async def execute(database, statement):
    await database.write(lambda connection: connection.execute(statement).close())


@pytest.mark.parametrize(
    ("heads", "history"), [(PREVIOUS_HEADS, REGISTRATION), (("iso",), MESSAGE)], ids=["0.6", "0.2"]
)
async def test_database_of_an_earlier_gateway_needs_one_confirmation(database, heads, history):
    await database.write(create_schema, heads)
    await check_migration_allowed(database, True)
    await execute(database, history)
    with pytest.raises(OperationalError, match="the upgrade is not confirmed"):
        await check_migration_allowed(database, True)

    await database.write(migrate)  # as a restore does
    with pytest.raises(OperationalError, match="the upgrade is not confirmed"):
        await database.write(require_confirmation)
    await database.write(record_confirmation, 1)
    assert not await database.write(is_confirmation_due)


async def test_new_bank_needs_no_confirmation(database):
    assert not await database.write(is_confirmation_due)
    await database.write(migrate)
    await execute(database, REGISTRATION)
    assert not await database.write(is_confirmation_due)


async def test_migration_waits_until_the_previous_release_has_left_postgresql(server):
    database = open_database(url := server.create_database())
    await database.write(create_schema, PREVIOUS_HEADS)
    earlier = await connect(url, "read-write", {})
    for level in range(session_monitor.FEATURE_LEVEL):
        await earlier.execute(
            f"SELECT pg_advisory_lock_shared({int.from_bytes(b'tlly') + level}, 7)"
        )
    async with earlier.transaction():  # an idle session without a heartbeat would be ended
        await earlier.execute("SET application_name = 'tallystick monitor'")
        with pytest.raises(OperationalError, match="stop all of the bank's services"):
            await database.write(migrate)
    assert await database.write(has_pending_migrations)
    await earlier.execute("SELECT pg_advisory_unlock_all()")
    await database.write(migrate)
    await earlier.close()
    await database.close()


@pytest.mark.parametrize("is_killed", [False, True])
async def test_migration_waits_until_no_service_holds_a_lease_in_sqlite(tmp_path, is_killed):
    database = open_database(f"sqlite:///{tmp_path}/books.sqlite")
    await database.write(create_schema, PREVIOUS_HEADS)
    lease = leases.Lease(database, "follower 7")
    assert await lease.try_acquire()
    await execute(database, update(leases.LEASES).values(expires_ms=unix_ms() - 1))  # it is late
    with pytest.raises(OperationalError, match="stop all of the bank's services"):
        await database.write(migrate)
    if is_killed:
        abandoned_ms = unix_ms() - leases.ABANDONED_S * 1_000
        await execute(database, update(leases.LEASES).values(expires_ms=abandoned_ms))
    else:
        await lease.release()
    await database.write(migrate)
    assert not await database.write(has_pending_migrations)
    await database.close()
