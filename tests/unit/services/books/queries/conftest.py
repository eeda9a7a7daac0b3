"""Filled books to ask, in each kind of database, one for all tests of a module."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest

from tallystick.services.books.database import open_database
from tallystick.services.books.read_snapshot import Books
from tallystick.services.personal_data.vault import Vault
from tests.books.keys import new_vault
from tests.books.ledgers import Town, filled_books

Ask = Callable[..., Any]
"""`ask(history, viewer, …)`: what `Books.ask` answers."""


class Filled:
    """The books of one town."""

    def __init__(self, town: Town, url: str, vault: Vault) -> None:
        self._runner = asyncio.Runner()
        self._database = self._runner.run(self._opened(url))
        self.books: Books = self._runner.run(filled_books(self._database, town, vault))

    async def _opened(self, url: str) -> Any:
        return open_database(url)

    def ask(self, work: Callable[..., Any], *args: Any) -> Any:
        return self._runner.run(self.books.ask(work, *args))

    def run(self, asking: Coroutine[Any, Any, Any]) -> Any:
        """What several questions to `books` lead to."""
        return self._runner.run(asking)

    def write(self, work: Callable[[Any], None]) -> None:
        """`work(connection)`, kept."""
        self._runner.run(self._database.write(work))

    def close(self) -> None:
        self._runner.run(self._database.close())
        self.books.keys.close()
        self._runner.close()


@pytest.fixture(scope="module", params=["sqlite", "postgresql"])
def filled(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Filled]:
    """The books of the module's own `town()`."""
    folder: Path = tmp_path_factory.mktemp("books")
    url = f"sqlite:///{folder / 'books.sqlite'}"
    if request.param == "postgresql":
        url = request.getfixturevalue("server").new_database()
    books = Filled(request.module.town(), url, new_vault(folder))
    yield books
    books.close()


@pytest.fixture(scope="module")
def ask(filled: Filled) -> Ask:
    """Asks them."""
    return filled.ask
