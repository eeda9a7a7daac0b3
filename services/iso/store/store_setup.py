"""Initializes the bank's store, so that the gateway can start before the books service has run."""

from typing import Final

from sqlalchemy import Connection

from tallystick.common.errors import OperationalError
from tallystick.network.wire.genesis import Genesis
from tallystick.services.database.generations.store_initialization import initialize_store
from tallystick.services.database.generations.table_generations import lock_schema
from tallystick.services.database.migration_runner import require_revision
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.session_monitor import is_earlier_release_connected

SAFE_REFUNDS_LEVEL: Final = 2
"""The first feature level that applies `safe_refunds`."""
SAFE_REFUNDS_REVISION: Final = "peer_refusals"
"""A revision of the first release that applies it."""


def prepare_store(connection: Connection, vault: Vault, genesis: Genesis) -> None:
    """Create or migrate the tables of the bank's database, and pair it with the separate database
    that holds its encryption keys.
    """
    initialize_store(connection, genesis)
    pair_with_key_database(connection, vault)


def require_upgraded_services(connection: Connection) -> None:
    """Keep the releases that would refund blocked payments from starting on this database.

    Raises `OperationalError` if one is running.
    """
    if is_earlier_release_connected(connection, SAFE_REFUNDS_LEVEL):
        raise OperationalError(
            "safe_refunds: an earlier release still uses the database; upgrade or stop it first"
        )
    lock_schema(connection)
    require_revision(connection, SAFE_REFUNDS_REVISION)
