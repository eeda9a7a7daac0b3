"""Empty databases of both kinds, for every test of the books."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tallystick.services.books.database import Database, open_database
from tallystick.services.personal_data.vault import Vault
from tests.books.keys import new_vault
from tests.books.postgres import server, url

__all__ = ["database", "server", "url"]


@pytest.fixture
async def database(url: str) -> AsyncIterator[Database]:
    """An empty one of each kind, opened."""
    opened = open_database(url)
    yield opened
    await opened.close()


@pytest.fixture
def vault(tmp_path: Path) -> Iterator[Vault]:
    """Keys of people."""
    made = new_vault(tmp_path)
    yield made
    made.close()
