"""The store's tables that link records to data subjects and pair the store with its key database.

Every table that Alembic manages belongs to `STORE`, and any change requires a migration in
`services/database/migrations/versions`. The store's records can be decrypted with only
one key database. The store identifies it, so that records are never encrypted with new keys by
mistake.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    String,
    Table,
    bindparam,
    delete,
    insert,
    select,
    update,
)

from tallystick.services.personal_data.person_keys import KEY_LIST
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.bulk_insert import insert_mappings

STORE: Final = MetaData()
"""Metadata of all store tables that Alembic manages."""
NUMBER: Final = BigInteger().with_variant(Integer, "sqlite")

KEYS_OF: Final = Table(
    "people_keys_of",
    STORE,
    Column("name", LargeBinary, primary_key=True),
    info={"owner": "personal_data"},
)
"""One row: the store secret, which pairs the store with its key database (`identifier_cipher`)."""

ERASED: Final = Table(
    "people_erased",
    STORE,
    Column("person", LargeBinary, primary_key=True),
    info={"owner": "personal_data"},
)
"""The ids whose records were deleted from this store. It is compared with the erasure log of the
key database to detect that only one of the two was restored."""

LINKS: Final = Table(
    "people_links",
    STORE,
    Column("person", LargeBinary, primary_key=True),
    Column("kind", String(32), primary_key=True),
    Column("record", LargeBinary, primary_key=True),
    info={"owner": "personal_data"},
)
"""Links between data subjects and records. `record` is the primary key of a row of this kind. See
`record_kinds.RecordKind`.
"""
Index("people_links_record", LINKS.c.kind, LINKS.c.record)

Link = tuple[PersonId, bytes]
"""A data subject's id and the key of a record about them."""
_UNLINK: Final = delete(LINKS).filter_by(kind=bindparam("kind")).where(LINKS.c.record.in_(KEY_LIST))


def pair_with_key_database(connection: Connection, vault: Vault) -> None:
    """Pair the main database (the store) with the database that holds its encryption keys. The key
    database is created on first start.

    Raises:
        OperationalError: The keys are missing or belong to another store, so the existing records
            could not be decrypted.
    """
    stored_secret = connection.execute(select(KEYS_OF.c.name)).scalar()
    secret = vault.initialize(stored_secret)
    if stored_secret is None:
        connection.execute(insert(KEYS_OF), {"name": secret})


def rewrite_store_secret(connection: Connection) -> None:
    """Force a sync of the store secret, which another process may have saved without one."""
    connection.execute(update(KEYS_OF).values(name=KEYS_OF.c.name))


def link_records(connection: Connection, kind: str, links: Iterable[Link]) -> None:
    """Link new records to their data subjects, so that they can be listed and erased."""
    rows = [
        {"person": person, "kind": kind, "record": record}
        for person, record in dict.fromkeys(links)
    ]
    insert_mappings(connection, LINKS, rows)


def adopt_records(
    connection: Connection, person: PersonId, records: Iterable[tuple[str, bytes]]
) -> None:
    """Link a person to those of these records, given by kind and key, that still exist."""
    for kind, record in records:
        people = connection.scalars(
            select(LINKS.c.person).filter_by(kind=kind, record=record)
        ).all()
        if people and person not in people:
            link_records(connection, kind, [(person, record)])


def unlink_records(connection: Connection, kind: str, records: Sequence[bytes]) -> None:
    """Remove the data subject links of deleted records."""
    for batch in batched(records):
        connection.execute(_UNLINK, {"kind": kind, "keys": batch})


def find_linked_records(
    connection: Connection, kind: str, people: Sequence[PersonId]
) -> list[bytes]:
    """Return the keys of the records of this kind that are linked to any of `people`."""
    query = select(LINKS.c.record).where(LINKS.c.kind == kind, LINKS.c.person.in_(people))
    # With DISTINCT, SQLite would read all links of the kind in the order of their records.
    return sorted(set(connection.scalars(query)))


def read_record_keys(connection: Connection, people: Sequence[PersonId]) -> frozenset[bytes]:
    """Return the keys of the records of any kind that are linked to any of `people`."""
    return frozenset(connection.scalars(select(LINKS.c.record).where(LINKS.c.person.in_(people))))


def relink_record(
    connection: Connection, kind: str, record: bytes, people: Iterable[PersonId]
) -> None:
    """Replace the data subjects that a record is linked to."""
    unlink_records(connection, kind, [record])
    link_records(connection, kind, ((person, record) for person in people))


def count_shared_records(
    connection: Connection, people: Sequence[PersonId], others: Iterable[PersonId]
) -> int:
    """Count the records that are about someone in the first group of people and also about someone
    in the second.
    """
    own_links = LINKS.alias("own")
    other_links = LINKS.alias("other")
    query = (
        select(own_links.c.kind, own_links.c.record)
        .join(
            other_links,
            (other_links.c.kind == own_links.c.kind) & (other_links.c.record == own_links.c.record),
        )
        .where(own_links.c.person.in_(people))
    )
    return len(
        {
            (row.kind, row.record)
            for batch in batched(others)
            for row in connection.execute(query.where(other_links.c.person.in_(batch)))
        }
    )


def is_erasure_recorded(connection: Connection, person: PersonId) -> bool:
    """Return whether a person's records have been deleted, even if their keys still exist."""
    return connection.scalar(select(ERASED.c.person).filter_by(person=person)) is not None


def record_erasure_and_unlink(connection: Connection, people: Iterable[PersonId]) -> None:
    """Record that these people's data has been erased, and delete the links between them and their
    records.
    """
    for batch in batched(set(people)):
        connection.execute(delete(LINKS).where(LINKS.c.person.in_(batch)))
        connection.execute(delete(ERASED).where(ERASED.c.person.in_(batch)))
        connection.execute(insert(ERASED), [{"person": person} for person in batch])
