"""Prepares the books database for the other services and their commands."""

from sqlalchemy import Connection

from tallystick.network.wire.genesis import Genesis
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.migration_runner import migrate


def initialize_store(connection: Connection, genesis: Genesis) -> None:
    """Create or migrate all tables, for a process that may start before the books service."""
    initialize_books(connection, genesis)
    migrate(connection)
