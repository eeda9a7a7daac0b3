"""Empty and populated SQLite and PostgreSQL databases for the services' tests."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database, open_database
from tests.books.keys import create_vault
from tests.books.populated_books import ask, populated_books
from tests.books.postgres import server, url

__all__ = ["ask", "database", "populated_books", "server", "url"]


@pytest.fixture
async def database(url: str) -> AsyncIterator[Database]:
    """An open, empty database, parametrized over both engines."""
    instance = open_database(url)
    yield instance
    await instance.close()


@pytest.fixture
def vault(tmp_path: Path) -> Iterator[Vault]:
    """A vault for data subjects' keys."""
    instance = create_vault(tmp_path)
    yield instance
    instance.close()
