"""Tests a relay that starts before the books database exists, or with the wrong database."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.network_check import WrongNetwork
from tallystick.services.relay.event_reader import BooksSource, EventFilter
from tallystick.services.sql.connections import Database, open_database
from tests.books.ledgers import build_everyday_scenario, load_books, make_test_genesis

ALL_EVENTS = EventFilter(None, for_bank=True)


async def test_missing_database_file_is_not_created(tmp_path: Path) -> None:
    file = tmp_path / "books.sqlite"
    database = open_database(f"sqlite:///{file}")
    with pytest.raises(OperationalError, match="has not been initialized"):
        await BooksSource(database, make_test_genesis(), ALL_EVENTS).read_events_after(
            LedgerPosition(0, 0), 10
        )
    assert not file.exists()
    await database.close()


async def test_source_works_once_books_are_initialized(database: Database) -> None:
    ledger = build_everyday_scenario().fake_ledger
    source = BooksSource(database, ledger.genesis, ALL_EVENTS)
    await database.write(lambda connection: None)
    with pytest.raises(OperationalError, match="has not been initialized"):
        await source.read_events_after(LedgerPosition(0, 0), 10)
    await load_books(database, ledger)
    assert (await source.read_events_after(LedgerPosition(0, 0), 1_000)).events


async def test_books_of_another_network_are_refused(database: Database) -> None:
    genesis = build_everyday_scenario().fake_ledger.genesis
    await database.write(initialize_books, genesis)

    with pytest.raises(WrongNetwork, match="belongs to another network"):
        await BooksSource(database, replace(genesis, name="another"), ALL_EVENTS).read_events_after(
            LedgerPosition(0, 0), 10
        )
