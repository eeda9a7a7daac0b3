"""SQLite and PostgreSQL give the same guarantees and report operational errors in one sentence."""

import asyncio
import sqlite3
from pathlib import Path

import pytest
from sqlalchemy import Connection, text
from sqlalchemy.exc import DBAPIError
from structlog.testing import capture_logs

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database import (
    Database,
    SqliteDatabase,
    open_database,
    write_when_reachable,
)
from tallystick.services.db.network_filesystems import network_file_system
from tests.books.postgres import Server


def sql(connection: Connection, statement: str) -> list[tuple[object, ...]]:
    result = connection.execute(text(statement))
    return [tuple(row) for row in result] if result.returns_rows else []


async def test_a_write_is_kept_whole_or_not_at_all(database: Database) -> None:
    await database.write(sql, "create table notes (number integer primary key)")

    def half(connection: Connection) -> None:
        sql(connection, "insert into notes values (1)")
        raise ValueError("in the middle")

    with pytest.raises(ValueError, match="middle"):
        await database.write(half)
    assert await database.read(sql, "select number from notes") == []
    await database.write(sql, "insert into notes values (2)")
    assert await database.read(sql, "select number from notes") == [(2,)]


async def test_a_read_sees_one_state_and_changes_nothing(database: Database) -> None:
    await database.write(sql, "create table notes (number integer primary key)")
    with pytest.raises((OperationalError, DBAPIError)) as refused:
        await database.read(sql, "insert into notes values (1)")
    assert "read-only" in str(refused.value)
    assert await database.read(sql, "select number from notes") == []


async def test_whoever_only_reads_makes_no_file(tmp_path: Path) -> None:
    """The file would belong to the reader's user, and the books service might be unable to write to
    it.
    """
    path = tmp_path / "books.sqlite"
    reader, books = SqliteDatabase(path), SqliteDatabase(path)
    with pytest.raises(OperationalError, match="tallystick books run"):
        await reader.read(sql, "select 1")
    assert list(tmp_path.iterdir()) == []
    await books.write(sql, "create table notes (words text)")
    assert await reader.read(sql, "select words from notes") == []
    await reader.close()
    await books.close()


async def test_what_people_have_added_is_on_the_disk_when_it_returns(url: str) -> None:
    database = open_database(url)
    if url.startswith("sqlite"):
        ask, lazy, durable = "PRAGMA synchronous", (1,), (2,)
    else:
        ask, lazy, durable = "SHOW synchronous_commit", ("off",), ("on",)
    assert await database.write(sql, ask) == [lazy]
    assert await database.keep(sql, ask) == [durable]
    assert await database.write(sql, ask) == [lazy]
    await database.close()


async def test_only_what_people_add_waits_for_a_standby(server: Server) -> None:
    database = open_database(server.new_database())
    await database.write(sql, "create table notes (words text)")
    server.sql("alter system set synchronous_standby_names = 'away'")
    server.sql("select pg_reload_conf()")
    while server.sql("show synchronous_standby_names") != "away":
        await asyncio.sleep(0.01)
    server.sql("checkpoint")  # commits wait only after the checkpointer has also read the setting
    waiting = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'"
    adding = asyncio.create_task(database.keep(sql, "insert into notes values ('added')"))
    while await database.read(sql, waiting) != [(1,)]:
        await asyncio.sleep(0.01)
    await database.write(sql, "insert into notes values ('follows from the ledger')")
    assert await database.read(sql, "select words from notes") == [("follows from the ledger",)]
    assert not adding.done()
    server.sql("alter system reset synchronous_standby_names")
    server.sql("select pg_reload_conf()")
    await adding
    assert len(await database.read(sql, "select words from notes")) == 2
    await database.close()


async def test_the_books_go_on_when_their_server_is_back(server: Server) -> None:
    url = server.new_database().replace("postgres@", "postgres:hush@")
    database = open_database(url)
    assert await database.read(sql, "select 1") == [(1,)]
    server.stop()
    for use in (database.read, database.write):
        with pytest.raises(OperationalError, match="cannot be reached") as refused:
            await use(sql, "select 1")
        assert "hush" not in str(refused.value)
    server.start()
    assert await database.read(sql, "select 1") == [(1,)]
    assert await database.write(sql, "select 1") == [(1,)]
    await database.close()


async def test_books_that_start_before_their_database_wait_for_it(server: Server) -> None:
    database = open_database(server.new_database())
    server.stop()
    with capture_logs() as told:
        waiting = asyncio.create_task(write_when_reachable(database, sql, "select 1"))
        while not told and not waiting.done():
            await asyncio.sleep(0.01)
        server.start()  # before any assertion, because later tests share this server
        assert told[0]["event"] == "waiting for the database"
        assert await waiting == [(1,)]
    await database.close()


async def test_a_start_does_not_wait_for_what_stays_wrong(server: Server) -> None:
    database = open_database(server.new_database().replace("/books_", "/nobodys_"))
    with pytest.raises(OperationalError, match="create it first"):
        await write_when_reachable(database, sql, "select 1")
    await database.close()


async def test_a_read_goes_to_the_primary_while_the_replica_is_down(server: Server) -> None:
    url = server.new_database()
    nowhere = url.replace(str(server.folder), str(server.folder / "nowhere"))
    database = open_database(url, replica=nowhere)
    assert await database.read(sql, "select 1") == [(1,)]
    await database.close()


async def test_a_read_goes_to_the_primary_while_the_replica_lacks_a_new_table(
    server: Server,
) -> None:
    primary, replica = server.new_database(), server.new_database()
    database = open_database(primary, replica=replica)
    await database.write(sql, "create table notes (words text)")
    await database.write(sql, "insert into notes values ('new')")
    assert await database.read(sql, "select words from notes") == [("new",)]
    await database.close()


async def test_who_has_added_something_reads_it_at_once_although_the_replica_lags(
    server: Server,
) -> None:
    primary, replica = server.new_database(), server.new_database()
    for url in (primary, replica):
        database = open_database(url)
        await database.write(sql, "create table notes (words text)")
        await database.close()
    database = open_database(primary, replica=replica)
    await database.write(sql, "insert into notes values ('computed')")
    assert await database.read(sql, "select words from notes") == []
    await database.keep(sql, "insert into notes values ('added')")
    assert ("added",) in await database.read(sql, "select words from notes")
    await database.close()


async def test_a_read_only_server_is_named_as_such(server: Server) -> None:
    url = server.new_database()
    server.sql(f"alter database books_{server.databases} set default_transaction_read_only = on")
    database = open_database(url)
    with pytest.raises(OperationalError, match="read-only and may be a replica"):
        await database.write(sql, "create table notes (number integer)")
    await database.close()


async def test_a_database_that_does_not_exist_is_named_as_such(server: Server) -> None:
    database = open_database(server.new_database().replace("/books_", "/other_"))
    with pytest.raises(OperationalError, match="database does not exist"):
        await database.read(sql, "select 1")
    await database.close()


async def test_a_full_disk_loses_nothing(tmp_path: Path) -> None:
    database = SqliteDatabase(tmp_path / "books.sqlite")
    await database.write(sql, "create table notes (words text)")
    await database.write(sql, "insert into notes values ('first')")
    await database.write(sql, "PRAGMA max_page_count = 10")
    with pytest.raises(OperationalError, match="disk is full"):
        await database.write(sql, "insert into notes values (zeroblob(100000))")
    await database.write(sql, "PRAGMA max_page_count = 10000")
    await database.write(sql, "insert into notes values ('second')")
    assert await database.read(sql, "select words from notes") == [("first",), ("second",)]
    await database.close()


async def test_the_log_of_sqlite_stays_small_although_somebody_always_reads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Otherwise a read delayed for a second by a busy machine would count as a long query.
    monkeypatch.setattr("tallystick.services.books.database.LOG_WAIT_MS", 120_000)
    path = tmp_path / "books.sqlite"
    database = SqliteDatabase(path, log_bytes_max=200_000)
    await database.write(sql, "create table notes (words blob)")
    writing = True

    async def read() -> None:
        while writing:
            await database.read(sql, "select count(*) from notes")

    readers = [asyncio.create_task(read()) for _ in range(3)]
    sizes = []
    for _ in range(100):
        await database.write(sql, "insert into notes values (zeroblob(50000))")
        sizes.append((tmp_path / "books.sqlite-wal").stat().st_size)
    writing = False
    await asyncio.gather(*readers)
    await database.close()
    assert max(sizes) < 400_000


async def test_a_long_query_of_an_analyst_holds_the_writer_up_once_and_not_at_every_block(
    tmp_path: Path,
) -> None:
    path = tmp_path / "books.sqlite"
    database = SqliteDatabase(path, log_bytes_max=5_000_000)
    await database.write(sql, "create table notes (words blob)")
    analyst = sqlite3.connect(path, isolation_level=None)
    analyst.execute("begin")
    assert analyst.execute("select count(*) from notes").fetchone() == (0,)
    with capture_logs() as told:
        for _ in range(30):
            await database.write(sql, "insert into notes values (zeroblob(250000))")
    assert ["query" in each["event"] for each in told] == [True]
    assert analyst.execute("select count(*) from notes").fetchone() == (0,)
    analyst.close()
    for _ in range(2):
        await database.write(sql, "insert into notes values ('short')")
    assert (tmp_path / "books.sqlite-wal").stat().st_size <= 5_000_000
    assert await database.read(sql, "select count(*) from notes") == [(32,)]
    await database.close()


def test_sqlite_on_a_network_file_system_is_refused_and_postgresql_is_named(tmp_path: Path) -> None:
    device = tmp_path.stat().st_dev
    mounts = tmp_path / "mountinfo"
    number = f"{device >> 8 & 0xFFF}:{device & 0xFF}"
    mounts.write_text(f"36 35 {number} / /srv rw,noatime shared:1 - nfs4 bank:/srv rw\n")
    assert network_file_system(tmp_path / "no" / "such" / "file", mounts) == "nfs4"
    with pytest.raises(OperationalError, match="postgresql://"):
        SqliteDatabase(tmp_path / "books.sqlite", mounts=mounts)
    assert network_file_system(tmp_path) is None


@pytest.mark.parametrize(
    "url", ["mysql://user:hush@host/books", "books.sqlite", "postgresql:/host", "", "sqlite://x"]
)
def test_a_url_that_is_none_is_refused_without_its_password(url: str) -> None:
    with pytest.raises(OperationalError) as refused:
        open_database(url)
    assert "postgresql://USER@HOST/NAME" in str(refused.value)
    assert "hush" not in str(refused.value)


async def test_a_file_that_is_no_database_is_named_as_such(tmp_path: Path) -> None:
    (tmp_path / "books.sqlite").write_text("a letter to the bank, " * 100)
    database = SqliteDatabase(tmp_path / "books.sqlite")
    with pytest.raises(OperationalError, match="not a books database"):
        await database.write(sql, "select 1")
    await database.close()


def test_a_replica_beside_a_file_is_refused_by_its_name() -> None:
    with pytest.raises(OperationalError, match="`replica` requires PostgreSQL"):
        open_database("sqlite:///books.sqlite", "postgresql://tallystick@127.0.0.1/books")
