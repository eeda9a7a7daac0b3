"""A copy of a SQLite key database lets writers in, and still equals one moment of it."""

import sqlite3
from contextlib import closing
from random import Random

import pytest
from sqlalchemy import select

from tallystick.common.errors import OperationalError
from tallystick.services.personal_data import sqlite_files
from tallystick.services.personal_data.key_merge import open_key_backup
from tallystick.services.personal_data.person_keys import KEYS
from tests.books.keys import create_vault


@pytest.fixture
def vault(tmp_path):
    with closing(create_vault(tmp_path)) as vault:
        vault.get_or_create_persons([[f"iban:{n}", f"name:{n}"] for n in range(40)])
        yield vault


def copy_with_writer(vault, target, monkeypatch, write) -> None:
    class InterruptedConnection(sqlite3.Connection):
        def execute(self, statement, *parameters):
            if statement == "BEGIN":
                write()
            return super().execute(statement, *parameters)

    with monkeypatch.context() as patch:
        patch.setattr(sqlite_files, "COPY_ROWS", 4)
        patch.setattr(sqlite3, "connect", InterruptedConnection)
        vault.keys.copy_to(target)


def read_tables(connection):
    return [set(connection.execute(select(table))) for table in KEYS.sorted_tables]


@pytest.mark.parametrize("seed", range(3))
def test_copy_includes_concurrent_additions_merges_and_erasures(vault, tmp_path, monkeypatch, seed):
    rng, erased = Random(seed), []

    def write():
        marks = [f"iban:{rng.randrange(60)}" for _ in range(3)]
        erased.append(vault.destroy_keys([vault.get_or_create_person(marks[0])]))
        vault.get_or_create_person(*marks[1:], "name:new")

    copy_with_writer(vault, tmp_path / "copy", monkeypatch, write)
    assert len(erased) > 10
    with open_key_backup(tmp_path / "copy", vault.initialize()) as copy:
        assert read_tables(copy) == vault.keys.read(read_tables)


@pytest.mark.parametrize("cause", ["scrub", "too many changes"])
def test_copy_fails_if_it_cannot_follow_the_changes(vault, tmp_path, monkeypatch, cause):
    def erase():
        vault.destroy_keys(vault.find_people("iban:1"))

    monkeypatch.setattr(sqlite_files, "CHANGES_MAX", 1)
    write = vault.keys.scrub if cause == "scrub" else erase
    with pytest.raises(OperationalError, match="try again"):
        copy_with_writer(vault, tmp_path / "copy", monkeypatch, write)
