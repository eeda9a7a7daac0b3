"""Tests a relay that starts before the books database exists, or with the wrong database."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import Database, open_database
from tallystick.services.books.network_check import WrongNetwork
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.relay.books_source import BooksSource
from tallystick.services.relay.event_reader import EventFilter
from tests.books.ledgers import everyday, filled_books, town_genesis

EVERYTHING = EventFilter(None, for_bank=True)


async def test_a_file_that_is_not_there_is_waited_for_and_not_made(tmp_path: Path) -> None:
    file = tmp_path / "books.sqlite"
    database = open_database(f"sqlite:///{file}")
    with pytest.raises(OperationalError, match="has not been initialized"):
        await BooksSource(database, town_genesis(), EVERYTHING).after(Place(0, 0), 10)
    assert not file.exists()
    await database.close()


async def test_it_goes_on_once_the_books_have_begun(database: Database) -> None:
    town = everyday().town
    source = BooksSource(database, town.genesis, EVERYTHING)
    await database.write(lambda connection: None)
    with pytest.raises(OperationalError, match="has not been initialized"):
        await source.after(Place(0, 0), 10)
    await filled_books(database, town)
    assert (await source.after(Place(0, 0), 1_000)).events


async def test_books_of_another_network_are_not_published(database: Database) -> None:
    other = everyday().town.genesis
    await database.write(initialize_books, other)

    with pytest.raises(WrongNetwork, match="belongs to another network"):
        await BooksSource(database, replace(other, name="another"), EVERYTHING).after(
            Place(0, 0), 10
        )
