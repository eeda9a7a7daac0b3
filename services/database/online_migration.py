"""Changes the schema of a PostgreSQL database while payments continue.

A migration holds its table locks until it commits, so it must not read a large table. It records
such a table's new indexes instead, and `build_pending_indexes` builds them after the commit. The
migration counts as pending until then, so no service of this release runs without its indexes.
"""

import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from alembic import op
from sqlalchemy import Connection, inspect, text
from sqlalchemy.exc import DBAPIError

from tallystick.services.personal_data.key_database import LOCK_TIMEOUT
from tallystick.services.sql.errors import get_sqlstate

LARGE_TABLE_BYTES: Final = 4_000_000
"""The size from which a table is not read or rewritten under a lock."""
LOCK_WAIT_MS: Final = 500
"""Shorter than PostgreSQL's `deadlock_timeout`, so that the migration yields to a payment."""
RETRY_DELAY_S: Final = 2.0

_UNDEFINED_TABLE: Final = "42P01"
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


def create_index_online(name: str, table: str, columns: Sequence[str], where: str = "") -> None:
    """Create an index in a migration, or after its commit if the table is large.

    `columns` are names or SQL expressions, and `where` is the condition of a partial index.
    """
    connection = op.get_bind()
    quoted_columns = ", ".join(
        f'"{column}"' if column.isidentifier() else column for column in columns
    )
    definition = f"ON {table} ({quoted_columns})" + (f" WHERE {where}" if where else "")
    if is_large_table(connection, table):
        _defer_index(connection, name, f"CREATE INDEX CONCURRENTLY {name} {definition}")
    else:
        connection.exec_driver_sql(f"CREATE INDEX {name} {definition}")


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


def _defer_index(connection: Connection, name: str, statement: str) -> None:
    """Record a `CREATE INDEX CONCURRENTLY` statement for `build_pending_indexes`."""
    connection.exec_driver_sql(
        "CREATE TABLE IF NOT EXISTS pending_indexes (name text PRIMARY KEY, statement text)"
    )
    connection.execute(
        text("INSERT INTO pending_indexes VALUES (:name, :statement)"),
        {"name": name, "statement": statement},
    )


def has_pending_indexes(connection: Connection) -> bool:
    """Return whether a migration has recorded indexes that may not be built yet."""
    is_postgres = connection.dialect.name == "postgresql"
    return is_postgres and inspect(connection).has_table("pending_indexes")


async def build_pending_indexes(session: Any) -> None:
    """Build the recorded indexes on an asyncpg connection, or wait for the process that does."""
    async with _lock_builds(session):
        if await session.fetchval("SELECT to_regclass('pending_indexes')") is None:
            return
        for name, statement in await session.fetch("SELECT name, statement FROM pending_indexes"):
            try:
                await _build_index(session, name, statement)
            except Exception as error:
                if get_sqlstate(error) != _UNDEFINED_TABLE:  # a rebuild drops a generation's tables
                    raise
        await session.execute("DROP TABLE pending_indexes")


async def build_index(name: str, statement: str, session: Any) -> None:
    """Run `CREATE INDEX CONCURRENTLY` on an asyncpg connection, unless the index is complete."""
    async with _lock_builds(session):
        await _build_index(session, name, statement)


async def _build_index(session: Any, name: str, statement: str) -> None:
    query = "SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass($1)"
    if not await session.fetchval(query, name):
        log.warning("building the index %s; running services are not interrupted", name)
        await session.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")  # an interrupted build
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
