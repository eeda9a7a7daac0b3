"""Vault fixtures for both key databases: a separate SQLite file and PostgreSQL."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tallystick.services.personal_data.key_database import open_keys
from tallystick.services.personal_data.vault import Vault
from tests.books.postgres import server, url

__all__ = ["server", "url"]


@pytest.fixture
def another(url: str, tmp_path: Path) -> Iterator[Callable[[], Vault]]:
    """A function that opens the same key database again, as another process would."""
    opened: list[Vault] = []

    def vault() -> Vault:
        opened.append(Vault(open_keys(url.replace("books.sqlite", "keys.sqlite"), tmp_path)))
        return opened[-1]

    yield vault
    for each in opened:
        each.close()


@pytest.fixture
def vault(another: Callable[[], Vault]) -> Vault:
    made = another()
    made.begin()
    return made
