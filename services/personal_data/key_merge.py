"""Restores a backup of the key database by merging it into the current one.

Keys are never rolled back: erasures, legal holds and corrections made since the backup stay in
force, and a key that the current database logs as erased is not written again.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from sqlalchemy import Connection, StaticPool, Table, create_engine, delete, insert, select, update

from tallystick.common.errors import OperationalError
from tallystick.services.personal_data import person_keys
from tallystick.services.personal_data.key_database import KeyDatabase
from tallystick.services.personal_data.key_upgrade import FORMAT, initialize, pair_with_store
from tallystick.services.personal_data.person_keys import (
    ERASURES,
    HOLDS,
    KEY_DATABASE_INFO,
    KEYS,
    MARKS,
    NAMES,
    PEOPLE,
    SECRETS,
    STORES,
)
from tallystick.services.sql.batches import batched


@contextmanager
def open_key_backup(path: Path, secret: bytes) -> Iterator[Connection]:
    """Load a key backup into memory and migrate that copy to the current format.

    Raises:
        OperationalError: The file is corrupt or belongs to another store.
    """
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as memory_db:
        try:
            uri = f"{path.resolve().as_uri()}?immutable=1"
            with closing(sqlite3.connect(uri, uri=True)) as file_db:
                file_db.backup(memory_db)
            (integrity,) = memory_db.execute("PRAGMA integrity_check(1)").fetchone()
            memory_db.execute("SELECT format FROM key_database")
        except sqlite3.Error as error:
            integrity = str(error)
        if integrity != "ok":
            raise OperationalError(f"{path} is not an intact backup of a key database: {integrity}")
        engine = create_engine("sqlite://", creator=lambda: memory_db, poolclass=StaticPool)
        with engine.connect() as connection:
            KEYS.create_all(connection)
            pair_with_store(connection, secret, str(path))
            yield connection


def merge_backup(key_database: KeyDatabase, backup: Connection) -> None:
    """Copy the rows that exist only in a backup into the current key database, in one transaction.
    The key database is created if necessary.
    """

    def merge_tables(target: Connection) -> None:
        current = target.execute(select(KEY_DATABASE_INFO)).one_or_none()
        if current is None:
            initialize(target)
            target.execute(delete(SECRETS))
            _insert_missing(target, SECRETS, _fetch_rows(backup, SECRETS))
        elif current.format not in (FORMAT, FORMAT + 1):
            pair_with_store(target, None, key_database.where)
        stores = [row | {"secret": None} for row in _fetch_rows(backup, STORES)]
        _insert_missing(target, STORES, stores)
        _insert_missing(target, ERASURES, _fetch_rows(backup, ERASURES))
        _merge_people(target, backup)

    key_database.create_tables()
    key_database.write(merge_tables)


def _merge_people(target: Connection, backup: Connection) -> None:
    erased_ids = set(target.scalars(select(ERASURES.c.person)))
    # An outdated key database may still have the identifiers of erased ids. They must not displace
    # those of a customer who has returned. The erasure log has what `repair` needs of them.
    for table in (MARKS, NAMES):
        target.execute(delete(table).where(table.c.person.in_(select(ERASURES.c.person))))
    existing_ids = set(target.scalars(select(PEOPLE.c.id)))
    groups: dict[bytes, list[dict[str, Any]]] = {}
    for row in _fetch_rows(backup, PEOPLE):
        if row["id"] not in erased_ids:
            groups.setdefault(row["one"], []).append(row)
    added_rows = []
    for group_id, rows in groups.items():
        ids = [row["id"] for row in rows]
        new_rows = [row for row in rows if row["id"] not in existing_ids]
        if new_rows and (shared_ids := existing_ids.intersection(ids)):
            group = target.scalar(select(PEOPLE.c.one).where(PEOPLE.c.id == min(shared_ids)))
        else:
            group = group_id if group_id in ids else min(ids)
        added_rows += [row | {"one": group} for row in new_rows]
    _insert_missing(target, PEOPLE, added_rows)
    ids_added = {row["id"] for row in added_rows}
    marks = [row for row in _fetch_rows(backup, MARKS) if row["person"] in ids_added]
    for row in _insert_missing(target, MARKS, marks):
        # The identifier got a second key while the first was lost. Both belong to the same person.
        other_id = target.scalar(select(MARKS.c.person).where(MARKS.c.token == row["token"]))
        group = target.scalar(select(PEOPLE.c.one).where(PEOPLE.c.id == other_id))
        is_joining = PEOPLE.c.id.in_(person_keys.fetch_person_ids(target, row["person"]))
        target.execute(update(PEOPLE).where(is_joining).values(one=group))
    names = [row for row in _fetch_rows(backup, NAMES) if row["person"] in ids_added]
    for batch in batched(names):
        target.execute(insert(NAMES), batch)
    holds = [row for row in _fetch_rows(backup, HOLDS) if row["person"] not in erased_ids]
    _insert_missing(target, HOLDS, holds)


def _fetch_rows(connection: Connection, table: Table) -> list[dict[str, Any]]:
    return [dict(row) for row in connection.execute(select(table)).mappings()]


def _insert_missing(
    connection: Connection, table: Table, rows: list[dict[str, Any]]
) -> list[dict[str, Any]]:
    """Insert the rows whose primary key is free, and return the others."""
    (key,) = table.primary_key
    skipped = []
    for batch in batched(rows):
        batch_keys = [row[key.name] for row in batch]
        existing_keys = set(connection.scalars(select(key).where(key.in_(batch_keys))))
        skipped += [row for row in batch if row[key.name] in existing_keys]
        if new_rows := [row for row in batch if row[key.name] not in existing_keys]:
            connection.execute(insert(table), new_rows)
    return skipped
