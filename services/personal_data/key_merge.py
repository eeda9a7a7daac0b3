"""Restores a backup of the key database by merging it into the current one.

Keys are never rolled back: erasures, legal holds and corrections made since the backup stay in
force, and a key that the current database logs as erased is not written again.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from sqlalchemy import (
    Column,
    Connection,
    StaticPool,
    Table,
    create_engine,
    delete,
    insert,
    select,
    update,
)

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
from tallystick.services.sql.batches import VALUES_PER_QUERY_MAX, batched, find_present


@contextmanager
def open_key_backup(path: Path, secret: bytes, *, is_intact: bool = False) -> Iterator[Connection]:
    """Open a key backup for reading. One of an earlier format is migrated in memory.

    `is_intact` skips the integrity check, for a file that has passed it with the same checksum.

    Raises:
        OperationalError: The file is corrupt or belongs to another store.
    """
    with ExitStack() as stack:

        def connect(uri: str) -> sqlite3.Connection:
            driver = sqlite3.connect(uri, uri=True, check_same_thread=False)
            return stack.enter_context(closing(driver))

        integrity = "ok"
        try:
            source = file = connect(f"{path.resolve().as_uri()}?immutable=1")
            if not is_intact:
                (integrity,) = file.execute("PRAGMA integrity_check(1)").fetchone()
            if file.execute("SELECT 1 FROM key_database WHERE format < ?", [FORMAT]).fetchall():
                source = connect(":memory:")
                file.backup(source)
        except sqlite3.Error as error:
            integrity = str(error)
        if integrity != "ok":
            raise OperationalError(f"{path} is not an intact backup of a key database: {integrity}")
        engine = create_engine("sqlite://", creator=lambda: source, poolclass=StaticPool)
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
        elif current.format != FORMAT:
            pair_with_store(target, None, key_database.where)
        stores = [row | {"secret": None} for row in _fetch_rows(backup, STORES)]
        _insert_missing(target, STORES, stores)
        for ids in _iter_missing_ids(target, backup, ERASURES.c.person):
            _insert_missing(target, ERASURES, _find_rows(backup, ERASURES.c.person, ids))
        _merge_people(target, backup)

    key_database.create_tables()
    key_database.write(merge_tables)


def _merge_people(target: Connection, backup: Connection) -> None:
    # An outdated key database may still have the identifiers of erased ids. They must not displace
    # those of a customer who has returned. The erasure log has what `repair` needs of them.
    outdated_ids = select(ERASURES.c.person).join(PEOPLE, PEOPLE.c.id == ERASURES.c.person)
    for table in (MARKS, NAMES):
        target.execute(delete(table).where(table.c.person.in_(outdated_ids)))
    for ids in _iter_missing_ids(target, backup, PEOPLE.c.id):
        group_ids = {row["one"] for row in _find_rows(backup, PEOPLE.c.id, ids)}
        _merge_groups(target, backup, _find_rows(backup, PEOPLE.c.one, group_ids))
    for ids in _iter_missing_ids(target, backup, HOLDS.c.person):
        held_ids = ids - find_present(target, ERASURES.c.person, ids)
        _insert_missing(target, HOLDS, _find_rows(backup, HOLDS.c.person, held_ids))


def _merge_groups(target: Connection, backup: Connection, people: list[dict[str, Any]]) -> None:
    """Add the missing ids of these complete groups, with their identifiers and names."""
    all_ids = [row["id"] for row in people]
    erased_ids = find_present(target, ERASURES.c.person, all_ids)
    existing_ids = find_present(target, PEOPLE.c.id, all_ids)
    groups: dict[bytes, list[dict[str, Any]]] = {}
    for row in people:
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
    marks = _find_rows(backup, MARKS.c.person, ids_added)
    for row in _insert_missing(target, MARKS, marks):
        # The identifier got a second key while the first was lost. Both belong to the same person.
        other_id = target.scalar(select(MARKS.c.person).where(MARKS.c.token == row["token"]))
        group = target.scalar(select(PEOPLE.c.one).where(PEOPLE.c.id == other_id))
        is_joining = PEOPLE.c.id.in_(person_keys.fetch_person_ids(target, row["person"]))
        target.execute(update(PEOPLE).where(is_joining).values(one=group))
    if names := _find_rows(backup, NAMES.c.person, ids_added):
        target.execute(insert(NAMES), names)


def _iter_missing_ids(
    target: Connection, backup: Connection, key: Column[bytes]
) -> Iterator[set[bytes]]:
    """Yield, in batches, the primary keys that only the backup has."""
    query, last = select(key).order_by(key).limit(VALUES_PER_QUERY_MAX), b""
    while ids := backup.scalars(query.where(key > last)).all():
        yield set(ids) - find_present(target, key, ids)
        last = ids[-1]


def _find_rows(
    connection: Connection, column: Column[bytes], values: Iterable[bytes]
) -> list[dict[str, Any]]:
    queries = (select(column.table).where(column.in_(batch)) for batch in batched(values))
    return [dict(row) for query in queries for row in connection.execute(query).mappings()]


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
