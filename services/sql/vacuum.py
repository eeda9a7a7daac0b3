"""PostgreSQL's autovacuum settings for tables that are both archives and queues."""

from typing import Final

from sqlalchemy import Connection

DEAD_ROWS_MAX: Final = 100_000


def vacuum_as_queue(connection: Connection, table: str) -> None:
    """Have autovacuum clean a table after `DEAD_ROWS_MAX` dead rows, whatever its size.

    By default it waits for a fifth of the table, and every poll for open rows would pass over the
    index entries of months of completed ones.
    """
    if connection.dialect.name == "postgresql":
        connection.exec_driver_sql(
            f"ALTER TABLE {table} SET (autovacuum_vacuum_scale_factor = 0, "
            f"autovacuum_vacuum_threshold = {DEAD_ROWS_MAX}, vacuum_index_cleanup = on)"
        )
