"""Tells database servers apart, so that a job notices a failover however short it is."""

from sqlalchemy import Connection, extract, func, select


def read_server_identity(connection: Connection) -> str:
    """Return a value that changes when PostgreSQL restarts or fails over. It is empty on SQLite.

    What a process has read under another value may be lost.
    """
    if connection.dialect.name != "postgresql":
        return ""
    return str(connection.scalar(select(extract("epoch", func.pg_postmaster_start_time()))))
