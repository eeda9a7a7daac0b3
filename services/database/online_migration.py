"""Changes the schema of a PostgreSQL database without making other transactions wait behind it."""

import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final

from sqlalchemy import Connection, text
from sqlalchemy.exc import DBAPIError

from tallystick.services.personal_data.key_database import LOCK_TIMEOUT
from tallystick.services.sql.errors import get_sqlstate

LARGE_TABLE_BYTES: Final = 4_000_000
"""The size from which a table is not read or rewritten under a lock."""
LOCK_WAIT_MS: Final = 500
"""Shorter than PostgreSQL's `deadlock_timeout`, so that the migration yields to a payment."""
RETRY_DELAY_S: Final = 2.0

_BUILD_LOCK: Final = int.from_bytes(b"indexes")
"""Its upper half must not be a class of `session_monitor`, which would end the build as stalled."""
_VACUUMED_TABLES: Final = text("""
    SELECT relation::regclass::text FROM pg_locks
    JOIN pg_database ON database = pg_database.oid JOIN pg_class ON relation = pg_class.oid
    WHERE mode = 'ShareUpdateExclusiveLock' AND datname = current_database() AND relkind = 'r'
        AND relnamespace = quote_ident(current_schema())::regnamespace
        AND pg_has_role(relowner, 'USAGE')
""")

log = logging.getLogger("tallystick.books")  # in a command, structlog would write to stdout


def is_large_table(connection: Connection, table: str) -> bool:
    """Return whether this is a PostgreSQL table that must be changed in steps."""
    if connection.dialect.name != "postgresql":
        return False
    query = text("SELECT pg_table_size(to_regclass(:name))")
    return bool(connection.scalar(query, {"name": table}) >= LARGE_TABLE_BYTES)


def run_with_brief_locks(connection: Connection, change: Callable[[], object]) -> None:
    """Retry a change until its tables are free. A statement that waits for a table's lock, such as
    during a backup, makes every payment wait behind it.
    """
    while True:
        try:
            with connection.begin_nested():
                connection.execute(text(f"SET LOCAL lock_timeout = {LOCK_WAIT_MS}"))
                change()
            break
        except DBAPIError as error:
            if get_sqlstate(error) != LOCK_TIMEOUT:
                raise
        log.warning("the migration is waiting for a backup or another long transaction to end")
        connection.execute(text(f"SELECT pg_sleep({RETRY_DELAY_S})"))
        # Autovacuum yields only to a longer wait. This lock mode delays no payment.
        for table in connection.scalars(_VACUUMED_TABLES).all():
            connection.exec_driver_sql(f"LOCK TABLE {table} IN SHARE UPDATE EXCLUSIVE MODE")
    connection.execute(text("SET LOCAL lock_timeout = DEFAULT"))


async def build_index(name: str, statement: str, session: Any) -> None:
    """Run `CREATE INDEX CONCURRENTLY` on an asyncpg connection, unless the index is complete."""
    query = "SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass($1)"
    async with _lock_builds(session):
        if not await session.fetchval(query, name):
            log.warning("building the index %s; running services are not interrupted", name)
            await session.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")  # if interrupted
            await session.execute(statement)


@asynccontextmanager
async def _lock_builds(session: Any) -> AsyncIterator[None]:
    # A build waits for all older statements, so one that waited for this lock would deadlock.
    while not await session.fetchval("SELECT pg_try_advisory_lock($1)", _BUILD_LOCK):
        await session.execute("SELECT pg_sleep($1)", RETRY_DELAY_S)
    try:
        await session.execute("SET statement_timeout = 0; SET lock_timeout = 0")
        yield
    finally:
        if not session.is_closed():
            await session.execute("RESET statement_timeout; RESET lock_timeout")
            await session.execute("SELECT pg_advisory_unlock($1)", _BUILD_LOCK)
