"""An erased key remains in no file or statistics of the key database, or else the erasure reports
it.
"""

import random
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event

import pytest
from sqlalchemy import select, text

from localnet.waiting import TIMEOUT_S
from tallystick.common.errors import OperationalError
from tallystick.services.personal_data import key_database, person_keys
from tallystick.services.personal_data.key_database import open_key_database
from tallystick.services.personal_data.vault import Vault
from tests.books.keys import create_vault, read_secrets, write_format_1_keys


def test_sqlite_scrub_removes_stale_page_copies(tmp_path, monkeypatch):
    """Rebalancing leaves copies of moved rows behind, which `secure_delete` does not reach."""
    monkeypatch.setattr(person_keys, "urandom", random.Random(1).randbytes)
    with closing(create_vault(tmp_path)) as vault:
        vault.keys.write(lambda connection: connection.execute(text("PRAGMA secure_delete=OFF")))
        people = vault.get_or_create_persons([[f"iban:DE{n}", f"name:{n}"] for n in range(2_000)])
        secrets = read_secrets(vault, people[:200])
        vault.destroy_keys(people[:200])

        def count_remaining() -> int:
            content = b"".join(path.read_bytes() for path in tmp_path.iterdir())
            return sum(secret in content for secret in secrets)

        vault.keys.write(person_keys.request_scrub)
        assert count_remaining() > 0
        vault.scrub()
        assert count_remaining() == 0
        assert len(vault.filter_not_erased(people)) == 1_800


@pytest.fixture
def postgres(server, monkeypatch):
    monkeypatch.setattr(key_database, "SNAPSHOT_WAIT_S", 0)
    url = server.create_database()
    with closing(Vault(open_key_database(url, Path()))) as vault:
        yield vault, url, f"books_{server.database_count}"


def count_in_table_files(server, database: str, secrets: list[bytes]) -> int:
    server.sql("checkpoint", database)
    query = "select pg_relation_filepath(oid) from pg_class where relname ~ '^people' and relfilenode > 0"
    paths = [
        server.folder / "data" / relative_path
        for relative_path in server.sql(query, database).split()
    ]
    content = b"".join(path.read_bytes() for path in paths)
    return sum(secret in content for secret in secrets)


def test_postgresql_scrub_deletes_statistics(server, postgres):
    vault, _, database = postgres
    people = [(bytes([n]) * 16, bytes([n]) * 16, bytes([n + 100]) * 32) for n in range(1, 4)]
    marks = [(f"iban:DE{row[0][0]}", row[0]) for row in people]
    write_format_1_keys(vault.keys, b"secret", people, marks)

    def read_statistics() -> str:
        query = (
            "select most_common_vals, histogram_bounds from pg_stats where schemaname = 'public'"
        )
        return server.sql(query, database)

    server.sql("analyze", database)
    assert people[0][2].hex() in read_statistics()
    vault.initialize(b"secret")
    server.sql("analyze", database)
    assert not any(row[2].hex() in read_statistics() for row in people)
    assert "iban" not in read_statistics()
    ids = [row[0] for row in people]
    secrets = read_secrets(vault, ids)
    assert any(secret.hex() in read_statistics() for secret in secrets)
    vault.destroy_keys(ids)  # ANALYZE leaves the statistics of an empty table as they are
    vault.scrub()
    assert not any(secret.hex() in read_statistics() for secret in secrets)


def test_deleted_statistics_are_removed_from_catalog_file(server, postgres):
    vault, _, database = postgres
    people = [(bytes([n]) * 16, bytes([n]) * 16, bytes([n]) * 32) for n in (1, 2)]
    marks = [("name:erika mustermann", people[0][0]), ("name:max muster", people[1][0])]
    write_format_1_keys(vault.keys, b"secret", people, marks)
    server.sql("analyze marks", database)

    def read_catalog_file() -> bytes:
        server.sql("checkpoint", database)
        path = server.sql("select pg_relation_filepath('pg_statistic')", database)
        return (server.folder / "data" / path).read_bytes()

    assert b"mustermann" in read_catalog_file()
    vault.initialize(b"secret")
    vault.scrub()
    assert b"mustermann" not in read_catalog_file()


def test_open_snapshot_blocks_scrub_until_it_ends(server, postgres):
    vault, url, database = postgres
    vault.initialize()
    person = vault.get_or_create_person("iban:DE1", "name:erika")
    secrets = read_secrets(vault, [person])

    def erase_during_snapshot(connection):
        connection.execute(text("SELECT 1"))
        with pytest.raises(OperationalError, match="snapshot of server process"):
            vault.erase(person)

    with closing(key_database.PostgresKeyDatabase(url)) as analyst:
        analyst.run_transaction(erase_during_snapshot, "REPEATABLE READ")
    assert count_in_table_files(server, database, secrets) == len(secrets)
    vault.scrub()
    assert count_in_table_files(server, database, secrets) == 0


def test_scrub_completes_more_erasures_than_a_statement_has_parameters(postgres):
    vault, _, _ = postgres
    vault.initialize()
    requests = text("INSERT INTO key_scrubs_due SELECT int4send(generate_series(1, 33000))")
    vault.keys.write(lambda keys: keys.execute(requests))
    vault.scrub()
    assert vault.keys.read(lambda keys: keys.scalar(select(person_keys.SCRUBS_DUE))) is None


def test_scrub_check_fails_for_non_owner_role(server, postgres):
    vault, url, database = postgres
    vault.initialize()
    role = f"clerk_{database}"
    server.sql(
        f"create role {role} login; grant all on all tables in schema public to {role}", database
    )
    with (
        closing(open_key_database(url.replace("postgres@", f"{role}@"), Path())) as clerk,
        pytest.raises(OperationalError, match="does not own these tables"),
    ):
        clerk.check_can_scrub()


def test_writer_excludes_other_writers_but_not_a_vacuum(server, postgres):
    vault, _, database = postgres
    vault.initialize()

    def try_locks(_):
        begin = "BEGIN; SET LOCAL lock_timeout = 1; "
        server.sql("BEGIN; LOCK people IN SHARE UPDATE EXCLUSIVE MODE NOWAIT", database)
        with pytest.raises(AssertionError, match="canceling statement"):
            server.sql(begin + key_database._EXCLUDE_WRITERS.text, database)

    vault.keys.write(try_locks)


def test_close_ends_transactions_that_other_threads_wait_for(server):
    """Otherwise a service that is stopped under load never exits."""
    keys, has_started = open_key_database(server.create_database(), Path()), Event()

    def sleep(connection):
        has_started.set()
        connection.execute(text("SELECT pg_sleep(3600)"))

    with ThreadPoolExecutor() as pool:
        reader = pool.submit(keys.read, sleep)
        assert has_started.wait(TIMEOUT_S)
        keys.close()
        with pytest.raises(CancelledError):
            reader.result()
    with pytest.raises(OperationalError, match="has been closed"):
        keys.read(sleep)
