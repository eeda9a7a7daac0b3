"""The engine factory applies the caller's pragmas and BEGIN statement."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tallystick.common.errors import OperationalError
from tallystick.services.sql.engines import create_postgres_engine, create_sqlite_engine


def test_each_sqlite_connection_gets_pragmas_and_timeout(tmp_path: Path) -> None:
    engine = create_sqlite_engine(tmp_path / "a?b.sqlite", "BEGIN", ("synchronous=EXTRA",), 1.5)
    with engine.connect() as first, engine.connect() as second:
        for connection in (first, second):
            assert connection.exec_driver_sql("PRAGMA synchronous").scalar() == 3
            assert connection.exec_driver_sql("PRAGMA busy_timeout").scalar() == 1_500
    engine.dispose()
    assert (tmp_path / "a?b.sqlite").exists()


def test_begin_immediate_takes_write_lock_at_once(tmp_path: Path) -> None:
    engine = create_sqlite_engine(tmp_path / "db", "BEGIN IMMEDIATE", (), 1)
    with (
        engine.begin(),
        closing(sqlite3.connect(tmp_path / "db", timeout=0)) as other,
        pytest.raises(sqlite3.OperationalError, match="locked"),
    ):
        other.execute("BEGIN IMMEDIATE")
    engine.dispose()


def test_unsupported_postgres_option_fails_before_connecting() -> None:
    with pytest.raises(OperationalError, match="requiressl"):
        create_postgres_engine("postgresql://localhost/books?requiressl=1", "read-write", {}, 1, 1)
