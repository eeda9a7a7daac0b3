"""Opens the history against which limits are replayed: a books database or a node's ledger.

Each function imports its own storage, because an installation may have only one of the two.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from tallystick.node.core.ledger.ledger import Ledger
from tallystick.services.compliance.limits.offline_replay.history_sources import LedgerHistory
from tallystick.services.runtime.books_config import load_config
from tallystick.wallet.transport.network_file import NetworkFile

T = TypeVar("T")


def run_on_books(config: Path, callback: Callable[[Any, Any], T], *, any_format: bool) -> T:
    """Call `callback` with the history and a snapshot of the books database."""
    from tallystick.services.compliance.limits.offline_replay.books_history import BooksHistory
    from tallystick.services.database.read_snapshot import Books
    from tallystick.services.personal_data.vault import open_vault
    from tallystick.services.runtime.books_database import open_books

    async def run_query() -> T:
        settings = load_config(config)
        database = open_books(settings, config)
        try:
            genesis = NetworkFile.load(settings.network).genesis
            books = Books(database, genesis, vault=open_vault(settings, config))
            read = books.run_query_on_any_schema if any_format else books.run_query
            return await read(lambda snapshot: callback(BooksHistory(snapshot), snapshot))
        finally:
            await database.close()

    return asyncio.run(run_query())


def run_on_ledger(config: Path | None, callback: Callable[[Any], T]) -> T:
    """Call `callback` with the history in a stopped node's ledger."""
    from tallystick.node.maintenance.ledger_source import locate_ledger, open_ledger_location
    from tallystick.node.storage.history_index import HistoryIndexFile

    location = locate_ledger(None, config, None)
    with open_ledger_location(location) as (store, _):
        history_index = HistoryIndexFile(location.folder, read_only=True)
        return callback(LedgerHistory(Ledger(location.genesis, store, history_index)))
