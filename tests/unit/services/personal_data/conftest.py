"""Vault fixtures for both key databases: a separate SQLite file and PostgreSQL."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tallystick.services.personal_data.key_database import open_key_database
from tallystick.services.personal_data.vault import Vault


@pytest.fixture
def open_another_vault(url: str, tmp_path: Path) -> Iterator[Callable[[], Vault]]:
    """A function that opens the same key database again, as another process would."""
    vaults: list[Vault] = []

    def open_instance() -> Vault:
        vaults.append(
            Vault(open_key_database(url.replace("books.sqlite", "keys.sqlite"), tmp_path))
        )
        return vaults[-1]

    yield open_instance
    for instance in vaults:
        instance.close()


@pytest.fixture
def vault(open_another_vault: Callable[[], Vault]) -> Vault:
    instance = open_another_vault()
    instance.initialize()
    return instance
