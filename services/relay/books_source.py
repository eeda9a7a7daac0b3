"""Read-only access to the books database for the relay, with a check that it exists and belongs to
the expected network.
"""

from tallystick.network.wire.genesis import Genesis
from tallystick.services.books.database.cursor import LedgerPosition
from tallystick.services.books.database.network_check import check_network
from tallystick.services.books.database.read_snapshot import Books
from tallystick.services.books.database.view_models import AsOf
from tallystick.services.db.connections import Database
from tallystick.services.relay.event_reader import EventBatch, EventFilter, read_events_after


class BooksSource:
    """Reads events from the books database. Implements `publisher.Source`."""

    def __init__(self, database: Database, genesis: Genesis, event_filter: EventFilter) -> None:
        self._database = database
        self._books = Books(database, genesis)
        self._filter = event_filter
        self._is_network_checked = False

    async def read_events_after(self, place: LedgerPosition, payments_max: int) -> EventBatch:
        """Return the next batch of payment events after a ledger position.

        Raises:
            OperationalError: The database is not initialized yet.
            WrongNetwork: The database belongs to another network.
        """
        await self._check_network_once()
        return await self._books.run_query(read_events_after, self._filter, place, payments_max)

    async def latest_block(self) -> AsOf:
        """Return the latest block in the books database."""
        await self._check_network_once()
        return await self._books.run_query(lambda snapshot: snapshot.as_of)

    async def _check_network_once(self) -> None:
        """Check, on first use, that the database belongs to the expected network."""
        if not self._is_network_checked:
            await self._database.read(check_network, self._books.genesis)
            self._is_network_checked = True
