"""Initializes the bank's store, so that the gateway can start before the books service has run."""

from sqlalchemy import Connection

from tallystick.network.wire.genesis import Genesis
from tallystick.services.database.generations.store_initialization import initialize_store
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import Vault


def prepare_store(connection: Connection, vault: Vault, genesis: Genesis) -> None:
    """Create or migrate the tables of the bank's database, and pair it with the separate database
    that holds its encryption keys.
    """
    initialize_store(connection, genesis)
    pair_with_key_database(connection, vault)
