"""A scrub in short transactions removes erased keys from every file, and loses no other key."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from random import Random

import pytest
from sqlalchemy import inspect, select, text

from tallystick.common.errors import OperationalError
from tallystick.services.books.people.purge import has_key_traces, is_scrub_quick
from tallystick.services.personal_data import key_database, online_scrub, person_keys, table_drafts
from tallystick.services.personal_data.key_database import KeyDatabaseBusy, PostgresKeyDatabase
from tallystick.services.personal_data.online_scrub import scrub_online
from tallystick.services.personal_data.person_keys import HOLDS, MARKS, NAMES, PEOPLE
from tests.books.keys import read_secrets

TABLES = PEOPLE, MARKS, NAMES, HOLDS
on_both = pytest.mark.parametrize("url", ["sqlite", "postgresql"], indirect=True)
on_postgresql = pytest.mark.parametrize("url", ["postgresql"], indirect=True)


@pytest.fixture(autouse=True)
def erased_secrets(vault, monkeypatch) -> list[bytes]:
    """Register 60 people, erase 10, and return what must disappear from the files."""
    monkeypatch.setattr(person_keys, "urandom", Random(1).randbytes)
    monkeypatch.setattr(table_drafts, "BATCH_ROWS", 25)
    monkeypatch.setattr(online_scrub, "RETRY_S", 0)
    people = vault.get_or_create_persons([[f"iban:old{n}", f"name:old{n}"] for n in range(60)])
    secrets = read_secrets(vault, people[:10])
    if isinstance(vault.keys, PostgresKeyDatabase):
        execute(vault, "ANALYZE people_marks")
        vault.destroy_keys(people[:10])
    else:  # leaves copies in pages that are in use, as rebalancing occasionally does
        execute(vault, "PRAGMA secure_delete=OFF")
        vault.destroy_keys(people[:10])
        execute(vault, "PRAGMA secure_delete=ON")
    return secrets


@pytest.fixture
def read_files(url, request, tmp_path):
    """A function that returns the key database's files, without PostgreSQL's write-ahead log."""

    def read() -> bytes:
        paths = tmp_path.iterdir()
        if not url.startswith("sqlite"):
            server = request.getfixturevalue("server")
            query = f"select oid from pg_database where datname = 'books_{server.database_count}'"
            folder = server.folder / "data/base" / server.sql(f"checkpoint; {query}")
            paths = folder.glob("[0-9]*")  # the tables and indexes
        return b"".join(path.read_bytes() for path in paths)

    return read


def execute(vault, statement: str) -> None:
    vault.keys.write(lambda keys: keys.execute(text(statement)).close())


def read_rows(connection):
    return [set(connection.execute(select(table))) for table in TABLES]


def read_schema(connection):
    schema = inspect(connection)
    indexes = {
        (table, index["name"].partition("_key_draft")[0], *index["column_names"])
        for table in schema.get_table_names()
        for index in schema.get_indexes(table)
    }
    is_sqlite = connection.dialect.name == "sqlite"
    query = (
        "name FROM sqlite_master WHERE type = 'trigger'" if is_sqlite else "tgname FROM pg_trigger"
    )
    return (
        indexes,
        schema.get_multi_pk_constraint(),
        set(connection.scalars(text(f"SELECT {query}"))),
    )


def scrub_with(vault, after_step) -> None:
    """Scrub, and call `after_step` with the number of each completed transaction."""
    write, results = vault.keys.write, []

    def write_step(work):
        results.append(write(work))
        after_step(len(results))
        return results[-1]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(vault.keys, "write", write_step)
        asyncio.run(scrub_online(vault.keys))


@on_both
def test_erased_keys_leave_the_files_while_another_process_writes(
    vault, open_another_vault, erased_secrets, read_files
):
    other, rng = open_another_vault(), Random(2)
    schema, rows = vault.keys.read(read_schema), vault.keys.read(read_rows)

    def add_merge_and_erase(step):
        nonlocal rows
        assert other.keys.read(read_rows) == rows
        marks = [f"iban:{rng.randrange(40)}" for _ in range(3)]
        other.destroy_keys([other.get_or_create_person(marks[0])])
        other.set_legal_hold(other.get_or_create_person(*marks[1:], "name:new"), "court", step)
        rows = other.keys.read(read_rows)

    content = read_files()
    assert any(secret in content for secret in erased_secrets)
    scrub_with(vault, add_merge_and_erase)
    content = read_files()
    assert [secret for secret in erased_secrets if secret in content] == []
    assert vault.keys.read(read_schema) == schema
    assert has_key_traces(vault), "the later erasures need another scrub"


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
@pytest.mark.parametrize("last_step", [2, 4, 6])
def test_next_scrub_completes_an_interrupted_one(vault, erased_secrets, read_files, last_step):
    def interrupt(step):
        if step == last_step:
            raise InterruptedError

    with pytest.raises(InterruptedError):
        scrub_with(vault, interrupt)
    assert has_key_traces(vault)
    assert not is_scrub_quick(vault)
    rows = vault.keys.read(read_rows)
    asyncio.run(scrub_online(vault.keys))
    content = read_files()
    assert [secret for secret in erased_secrets if secret in content] == []
    assert vault.keys.read(read_rows) == rows
    assert is_scrub_quick(vault)
    assert not has_key_traces(vault)


@on_both
def test_draft_that_another_scrub_discards_is_never_used(vault, open_another_vault):
    keys, rows = open_another_vault().keys, vault.keys.read(read_rows)

    def begin_to_discard(step):
        if step == 4:
            (name,) = keys.read(keys.drafts.list_names)
            keys.write(partial(keys.drafts.discard_batch, name=name))

    with pytest.raises(OperationalError, match="another process"):
        scrub_with(vault, begin_to_discard)
    assert keys.read(read_rows) == rows


@on_postgresql
def test_scrub_repeats_lost_batches_and_keeps_table_properties(vault, open_another_vault):
    other = open_another_vault()
    execute(vault, "GRANT SELECT ON people TO pg_monitor")
    execute(vault, "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC")
    execute(vault, "ALTER TABLE people SET (fillfactor = 90), OWNER TO pg_signal_backend")
    properties = text(
        "SELECT relowner, relacl::text, reloptions, attstattarget FROM pg_class"
        " JOIN pg_attribute ON attrelid = oid WHERE relname = 'people' AND attname = 'key'"
    )

    def read_state(connection):
        return read_rows(connection), connection.execute(properties).one()

    def lose_batches(step):
        if step == 4:
            (name,) = other.keys.read(other.keys.drafts.list_names)
            execute(other, f"TRUNCATE {name}")

    state = vault.keys.read(read_state)
    scrub_with(vault, lose_batches)
    assert vault.keys.read(read_state) == state


@on_postgresql
def test_table_is_not_replaced_under_an_older_snapshot(vault, url, monkeypatch):
    """A backup with that snapshot would find the new table empty."""
    rows = vault.keys.read(read_rows)
    monkeypatch.setattr(online_scrub, "BUSY_WAIT_S", 0)
    monkeypatch.setattr(key_database, "SNAPSHOT_WAIT_S", 0)

    def back_up(connection):
        connection.execute(text("SELECT 1"))
        with ThreadPoolExecutor() as pool, pytest.raises(KeyDatabaseBusy, match="still needed"):
            pool.submit(asyncio.run, scrub_online(vault.keys)).result()
        return read_rows(connection)

    with closing(PostgresKeyDatabase(url)) as backup:
        assert backup.run_transaction(back_up, "REPEATABLE READ") == rows
