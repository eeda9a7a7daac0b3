"""Creates the books service's own tables quickly, by copying a database that was migrated once."""

from functools import cache

from sqlalchemy import Connection, create_engine, inspect

from tallystick.services.database.migration_runner import VERSION_TABLE, migrate


def migrate_from_template(connection: Connection) -> None:
    """Do what `migrate` does, but without Alembic if this is a new SQLite database."""
    if connection.dialect.name != "sqlite" or inspect(connection).has_table(VERSION_TABLE):
        migrate(connection)
        return
    for statement in _dump_template():
        connection.exec_driver_sql(statement)


@cache
def _dump_template() -> list[str]:
    engine = create_engine("sqlite://")
    with engine.begin() as connection:
        migrate(connection)
        _begin, *statements, _commit = connection.connection.driver_connection.iterdump()
    engine.dispose()
    # The dump ends by resetting the counters of all tables, including any that exist already.
    return [statement for statement in statements if '"sqlite_sequence"' not in statement]
