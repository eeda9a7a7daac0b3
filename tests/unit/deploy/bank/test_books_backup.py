"""A backup yields the CPU only where no payment waits for its locks."""

import os
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from tallystick.common import process_priority
from tallystick.deploy.bank.books_backup import lower_backup_priority

POSTGRES, SQLITE = "postgresql://db/books", "sqlite:///books.sqlite"
NICENESS_MAX = 19


@pytest.mark.parametrize(
    ("database", "people_keys", "increment"),
    [(POSTGRES, "", 1), (SQLITE, POSTGRES, 1), (SQLITE, "", 0), (POSTGRES, SQLITE, 0)],
)
def test_backup_has_low_priority_unless_its_keys_are_in_sqlite(
    monkeypatch, database, people_keys, increment
):
    def read_backup_niceness() -> int:
        lower_backup_priority(SimpleNamespace(database=database, people_keys=people_keys))
        return os.nice(0)

    monkeypatch.setattr(process_priority, "BACKGROUND_NICENESS", 1)
    with ThreadPoolExecutor(1) as pool:  # on Linux, each thread has its own priority
        niceness = pool.submit(read_backup_niceness).result()
    assert niceness == min(os.nice(0) + increment, NICENESS_MAX)
