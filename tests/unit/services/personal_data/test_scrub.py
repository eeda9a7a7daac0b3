"""An erased key remains in no file or statistics of the key database, or else the erasure reports
it.
"""

import random
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import select, text

from tallystick.network.wire.errors import OperationalError
from tallystick.services.personal_data import key_database, person_keys
from tallystick.services.personal_data.key_database import open_keys
from tallystick.services.personal_data.vault import Vault
from tests.books.keys import new_vault, write_format_1


def secrets_of(vault, ids) -> list[bytes]:
    """Return the keys, index tokens and encrypted marks of these ids."""

    def read(connection):
        found = list(person_keys.keys_of(connection, ids).values())
        for table in (person_keys.MARKS, person_keys.NAMES):
            for row in connection.execute(select(table).where(table.c.person.in_(ids))):
                found += [row.token, row.sealed]
        return found

    return vault.keys.read(read)


def test_sqlite_keeps_no_stale_copy_in_the_unused_part_of_a_page(tmp_path, monkeypatch):
    """Rebalancing leaves copies of moved rows behind, which `secure_delete` does not reach."""
    monkeypatch.setattr(person_keys, "urandom", random.Random(1).randbytes)
    with closing(new_vault(tmp_path)) as vault:
        vault.keys.write(lambda connection: connection.execute(text("PRAGMA secure_delete=OFF")))
        people = vault.persons([[f"iban:DE{n}", f"name:{n}"] for n in range(2_000)])
        remains = secrets_of(vault, people[:200])
        vault.destroy(people[:200])

        def left() -> int:
            content = b"".join(path.read_bytes() for path in tmp_path.iterdir())
            return sum(each in content for each in remains)

        vault.keys.write(person_keys.request_scrub)
        assert left() > 0
        vault.scrub()
        assert left() == 0
        assert len(vault.living(people)) == 1_800


@pytest.fixture
def postgres(server, monkeypatch):
    monkeypatch.setattr(key_database, "SNAPSHOT_WAIT_S", 0)
    url = server.new_database()
    with closing(Vault(open_keys(url, Path()))) as vault:
        yield vault, url, f"books_{server.databases}"


def in_files(server, database: str, sought: list[bytes]) -> int:
    server.sql("checkpoint", database)
    query = "select pg_relation_filepath(oid) from pg_class where relname ~ '^people' and relfilenode > 0"
    paths = [server.folder / "data" / each for each in server.sql(query, database).split()]
    content = b"".join(path.read_bytes() for path in paths)
    return sum(each in content for each in sought)


def test_postgresql_statistics_of_format_1_and_of_erased_people_are_deleted(server, postgres):
    vault, _, database = postgres
    people = [(bytes([n]) * 16, bytes([n]) * 16, bytes([n + 100]) * 32) for n in range(1, 4)]
    marks = [(f"iban:DE{row[0][0]}", row[0]) for row in people]
    write_format_1(vault.keys, b"secret", people, marks)

    def statistics() -> str:
        query = (
            "select most_common_vals, histogram_bounds from pg_stats where schemaname = 'public'"
        )
        return server.sql(query, database)

    server.sql("analyze", database)
    assert people[0][2].hex() in statistics()
    vault.begin(b"secret")
    server.sql("analyze", database)
    assert not any(row[2].hex() in statistics() for row in people)
    assert "iban" not in statistics()
    ids = [row[0] for row in people]
    remains = secrets_of(vault, ids)
    assert any(each.hex() in statistics() for each in remains)
    vault.destroy(ids)  # ANALYZE leaves the statistics of an empty table as they are
    vault.scrub()
    assert not any(each.hex() in statistics() for each in remains)


def test_deleted_statistics_do_not_stay_in_the_catalog_file(server, postgres):
    vault, _, database = postgres
    people = [(bytes([n]) * 16, bytes([n]) * 16, bytes([n]) * 32) for n in (1, 2)]
    marks = [("name:erika mustermann", people[0][0]), ("name:max muster", people[1][0])]
    write_format_1(vault.keys, b"secret", people, marks)
    server.sql("analyze marks", database)

    def catalog() -> bytes:
        server.sql("checkpoint", database)
        path = server.sql("select pg_relation_filepath('pg_statistic')", database)
        return (server.folder / "data" / path).read_bytes()

    assert b"mustermann" in catalog()
    vault.begin(b"secret")
    vault.scrub()
    assert b"mustermann" not in catalog()


def test_an_open_snapshot_fails_the_scrub_until_it_ends(server, postgres):
    vault, url, database = postgres
    vault.begin()
    person = vault.person("iban:DE1", "name:erika")
    remains = secrets_of(vault, [person])

    def while_open(connection):
        connection.execute(text("SELECT 1"))
        with pytest.raises(OperationalError, match="snapshot of server process"):
            vault.erase(person)

    with closing(key_database.PostgresKeys(url)) as analyst:
        analyst._run(while_open, "REPEATABLE READ")
    assert in_files(server, database, remains) == len(remains)
    vault.scrub()
    assert in_files(server, database, remains) == 0


def test_a_role_that_does_not_own_the_tables_is_told_so(server, postgres):
    vault, url, database = postgres
    vault.begin()
    role = f"clerk_{database}"
    server.sql(
        f"create role {role} login; grant all on all tables in schema public to {role}", database
    )
    with (
        closing(open_keys(url.replace("postgres@", f"{role}@"), Path())) as clerk,
        pytest.raises(OperationalError, match="does not own these tables"),
    ):
        clerk.check_scrub()
