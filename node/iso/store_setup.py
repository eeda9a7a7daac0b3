"""Creates what is missing of the bank's store, so that the gateway may run before the books."""

from sqlalchemy import Connection

from tallystick.network.wire.genesis import Genesis
from tallystick.node.books.kept.migrating import migrate
from tallystick.node.books.writing.generations import begin_books
from tallystick.node.people.store import bind
from tallystick.node.people.vault import Vault


def prepare_store(connection: Connection, vault: Vault, genesis: Genesis) -> None:
    """Create or migrate the tables, and bind the store to its key database."""
    begin_books(connection, genesis)
    migrate(connection)
    bind(connection, vault)
