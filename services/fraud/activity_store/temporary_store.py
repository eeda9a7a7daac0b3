"""A history in a temporary SQLite file, for the commands that read the whole ledger."""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from tallystick.services.database.tables.fraud import HISTORIES
from tallystick.services.fraud.activities import Activities
from tallystick.services.fraud.activity_store.activity_cache import ActivityCache, write_rows
from tallystick.services.sql.connections import SqliteDatabase

_HISTORY: Final = 1


@asynccontextmanager
async def open_temporary_activities() -> AsyncIterator[Activities]:
    """Yield an empty store for one task, and delete it afterwards."""
    with TemporaryDirectory(prefix="tallystick-history-") as folder:
        database = SqliteDatabase(Path(folder) / "history.sqlite")
        try:
            await database.write(HISTORIES.create)
            yield _SelfWritingCache(database, _HISTORY)
        finally:
            await database.close()


class _SelfWritingCache(ActivityCache):
    """Writes the changes of one batch before it loads the next."""

    async def load(self, keys: Collection[bytes]) -> None:
        await self._database.write(write_rows, _HISTORY, self.encode_changes())
        self.mark_written()
        self.evict()
        await super().load(keys)
