"""Initializes the bank's store, so that the gateway can start before the books service has run."""

from typing import Final

from sqlalchemy import Connection

from tallystick.common.errors import OperationalError
from tallystick.network.wire.genesis import Genesis
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.migration_runner import migrate
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.session_monitor import is_earlier_release_connected

SAFE_REFUNDS_LEVEL: Final = 2
"""The first feature level that applies `safe_refunds`."""


def prepare_store(connection: Connection, vault: Vault, genesis: Genesis) -> None:
    """Create or migrate the tables of the bank's database, and pair it with the separate database
    that holds its encryption keys.
    """
    initialize_books(connection, genesis)
    migrate(connection)
    pair_with_key_database(connection, vault)


def require_upgraded_services(connection: Connection) -> None:
    """Raise `OperationalError` if an instance may pay invalid messages or refund blocked ones."""
    if is_earlier_release_connected(connection, SAFE_REFUNDS_LEVEL):
        raise OperationalError(
            "safe_refunds: an earlier release still uses the database; upgrade or stop it first"
        )
