"""Read-only access to the books database for the relay, with a check that it exists and belongs to
the expected network.
"""

from sqlalchemy import Connection, inspect, select

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Genesis, genesis_hash
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import NOT_BEGUN, Database
from tallystick.services.books.read_snapshot import Books, Look
from tallystick.services.books.tables import GENERATIONS
from tallystick.services.books.view_models import AsOf
from tallystick.services.relay.errors import RelayMisconfigured
from tallystick.services.relay.event_reader import EventBatch, EventFilter, events_after


class BooksSource:
    """Reads events from the books database. Implements `relaying.Source`."""

    def __init__(self, database: Database, genesis: Genesis, wanted: EventFilter) -> None:
        self._database = database
        self._books = Books(database, genesis)
        self._wanted = wanted
        self._is_known = False

    async def after(self, place: Place, payments_max: int) -> EventBatch:
        """Return the events after `place`. Raise `OperationalError` if the database is not
        initialized yet, or `RelayMisconfigured` if it belongs to another network.
        """
        await self._know()
        return await self._books.ask(events_after, self._wanted, place, payments_max)

    async def newest(self) -> AsOf:
        """Return the latest block in the books database."""
        await self._know()
        return await self._books.ask(_newest)

    async def _know(self) -> None:
        """Check, on first use, that the database belongs to the expected network."""
        if self._is_known:
            return
        network = await self._database.read(_network)
        if network is None:
            raise OperationalError(NOT_BEGUN)
        if network != genesis_hash(self._books.genesis):
            raise RelayMisconfigured(
                "the books database belongs to a different network than the network.json "
                "configured in books.toml"
            )
        self._is_known = True


def _newest(look: Look) -> AsOf:
    return look.as_of


def _network(connection: Connection) -> bytes | None:
    """Return the genesis hash stored in the books database, or None if the database is not
    initialized.
    """
    if not inspect(connection).has_table(GENERATIONS.name):
        return None
    return connection.execute(select(GENERATIONS.c.genesis).limit(1)).scalar()
