"""Populated books databases of each engine, shared by all tests of a module."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest

from tallystick.services.database.read_snapshot import Books
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import open_database
from tests.books.dialects import DATABASES
from tests.books.keys import create_vault
from tests.books.ledgers import FakeLedger, load_books

RunQuery = Callable[..., Any]
"""`ask(history, viewer, …)` returns the result of `Books.run_query`."""


class PopulatedBooks:
    """A books database populated from one test ledger."""

    def __init__(self, ledger: FakeLedger, url: str, vault: Vault) -> None:
        self._runner = asyncio.Runner()
        self._database = self._runner.run(self._open_database(url))
        self.books: Books = self._runner.run(load_books(self._database, ledger, vault))

    async def _open_database(self, url: str) -> Any:
        return open_database(url)

    def ask(self, query: Callable[..., Any], *args: Any) -> Any:
        return self._runner.run(self.books.run_query(query, *args))

    def run(self, asking: Coroutine[Any, Any, Any]) -> Any:
        """Run a coroutine that queries `books`, and return its result."""
        return self._runner.run(asking)

    def write(self, operation: Callable[[Any], None]) -> None:
        """Run `work(connection)` in a transaction and commit it."""
        self._runner.run(self._database.write(operation))

    def close(self) -> None:
        self._runner.run(self._database.close())
        self.books.keys.close()
        self._runner.close()


@pytest.fixture(
    scope="module",
    params=DATABASES,
)
def populated_books(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PopulatedBooks]:
    """A books database populated from the test module's `fake_ledger()`."""
    folder: Path = tmp_path_factory.mktemp("books")
    url = f"sqlite:///{folder / 'books.sqlite'}"
    if request.param == "postgresql":
        url = request.getfixturevalue("server").create_database()
    books = PopulatedBooks(request.module.fake_ledger(), url, create_vault(folder))
    yield books
    books.close()


@pytest.fixture(scope="module")
def ask(populated_books: PopulatedBooks) -> RunQuery:
    """A function that queries the populated database."""
    return populated_books.ask
