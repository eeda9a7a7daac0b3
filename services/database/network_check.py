"""Checks that a books database belongs to the configured network."""

from sqlalchemy import Connection, inspect, select

from tallystick.common.errors import OperationalError
from tallystick.network.wire.genesis import Genesis, genesis_hash
from tallystick.services.database.tables.permanent import GENERATIONS
from tallystick.services.sql.errors import NotInitialized


class WrongNetwork(OperationalError):
    """Raised when the books database was created with a different genesis document."""


class WrongShard(WrongNetwork):
    """Raised when a service needs a bank that the books database does not have."""


def check_network(connection: Connection, genesis: Genesis) -> None:
    """Raise `WrongNetwork` if the database belongs to another network, or `OperationalError` if it
    has not been initialized.
    """
    stored_hash = None
    if inspect(connection).has_table(GENERATIONS.name):
        stored_hash = connection.execute(select(GENERATIONS.c.genesis).limit(1)).scalar()
    if stored_hash is None:
        raise NotInitialized
    if stored_hash != genesis_hash(genesis):
        raise WrongNetwork(
            "this database belongs to another network. Configure a different database, or use "
            "the genesis file that this one was created with"
        )
