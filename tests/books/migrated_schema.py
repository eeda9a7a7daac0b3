"""Creates the books service's tables quickly, by copying a database that was migrated once."""

from functools import cache
from typing import Any

from sqlalchemy import Connection, create_engine, event, inspect

from tallystick.network.wire.genesis import Genesis
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.migration_runner import VERSION_TABLE, migrate
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import PERMANENT_METADATA
from tallystick.services.sql.connections import Database, SqliteDatabase

_POSTGRES_STATEMENTS: list[tuple[str, Any]] = []
"""The statements that migrated the first new PostgreSQL database, with their parameters."""


async def initialize_from_template(database: Database, genesis: Genesis) -> None:
    """Do what `migrate` and `initialize_books` do. A new SQLite file starts with empty tables."""
    if isinstance(database, SqliteDatabase) and not database.path.exists():
        database.path.write_bytes(_build_sqlite_file())
    else:
        await database.write(migrate_from_template)
    await database.write(initialize_books, genesis)


def migrate_from_template(connection: Connection) -> None:
    """Do what `migrate` does, but without Alembic if this is a new database."""
    if inspect(connection).has_table(VERSION_TABLE):
        migrate(connection)
    elif connection.dialect.name == "sqlite":
        for statement in _dump_template():
            connection.exec_driver_sql(statement)
    elif _POSTGRES_STATEMENTS:
        for statement, parameters in _POSTGRES_STATEMENTS:
            connection.exec_driver_sql(statement, parameters)
    else:
        _POSTGRES_STATEMENTS[:] = _record_migration(connection)


def _record_migration(connection: Connection) -> list[tuple[str, Any]]:
    statements = []

    @event.listens_for(connection, "after_cursor_execute", named=True)
    def record(statement: str, parameters: Any, **_: object) -> None:
        if not statement.startswith("SELECT"):
            statements.append((statement, parameters))

    migrate(connection)
    event.remove(connection, "after_cursor_execute", record)
    return statements


@cache
def _build_sqlite_file() -> bytes:
    engine = create_engine("sqlite://")
    with engine.connect() as connection:
        migrate_from_template(connection)
        PERMANENT_METADATA.create_all(connection)
        define_generation_tables(1).metadata.create_all(connection)
        connection.commit()
        content = connection.connection.driver_connection.serialize()
    engine.dispose()
    return content


@cache
def _dump_template() -> list[str]:
    engine = create_engine("sqlite://")
    with engine.begin() as connection:
        migrate(connection)
        _begin, *statements, _commit = connection.connection.driver_connection.iterdump()
    engine.dispose()
    # The dump ends by resetting the counters of all tables, including any that exist already.
    return [statement for statement in statements if '"sqlite_sequence"' not in statement]
