"""The tables of a bank's own store that are about people, beside the rows that the books derive from the ledger.

Every table of the store that Alembic looks after belongs to `STORE`; a change is a migration in `services/books/store/migrations/versions`.
What is sealed here opens with the keys of one key database alone, whose name the store holds: so nobody seals with new keys by mistake.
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
    delete,
    insert,
    select,
)

from tallystick.services.personal_data.person_keys import batched
from tallystick.services.personal_data.vault import PersonId, Vault

STORE: Final = MetaData()
"""All tables of the store that Alembic looks after."""
NUMBER: Final = BigInteger().with_variant(Integer, "sqlite")

KEYS_OF: Final = Table("people_keys_of", STORE, Column("name", LargeBinary, primary_key=True))
"""One row: the store secret, which pairs the store with its key database (`identifier_cipher`)."""

ERASED: Final = Table("people_erased", STORE, Column("person", LargeBinary, primary_key=True))
"""The ids whose records were deleted from this store. It is compared with the erasure log of the
key database to detect that only one of the two was restored."""

LINKS: Final = Table(
    "people_links",
    STORE,
    Column("person", LargeBinary, primary_key=True),
    Column("kind", String(32), primary_key=True),
    Column("record", LargeBinary, primary_key=True),
)
"""Which records are about whom: `record` is the primary key of a row of this kind. See `records.Kind`."""
Index("people_links_record", LINKS.c.kind, LINKS.c.record)

Link = tuple[PersonId, bytes]
"""Somebody, and the key of a record about him."""
_TOGETHER: Final = 500


def bind(connection: Connection, vault: Vault) -> None:
    """Join the store and its keys, which are made with the store's first start. `OperationalError` if the keys are missing or are another
    store's: what is sealed here would never open again."""
    name = connection.execute(select(KEYS_OF.c.name)).scalar()
    made = vault.begin(name)
    if name is None:
        connection.execute(insert(KEYS_OF), {"name": made})


def link(connection: Connection, kind: str, links: Iterable[Link]) -> None:
    """Note that these new records are about these people, so that they can be shown and erased."""
    rows = [
        {"person": person, "kind": kind, "record": record}
        for person, record in dict.fromkeys(links)
    ]
    if rows:
        connection.execute(insert(LINKS), rows)


def unlink(connection: Connection, kind: str, records: Sequence[bytes]) -> None:
    """Forget whom these records are about: they are gone."""
    for start in range(0, len(records), _TOGETHER):
        some = records[start : start + _TOGETHER]
        connection.execute(delete(LINKS).where(LINKS.c.kind == kind, LINKS.c.record.in_(some)))


def linked(connection: Connection, kind: str, people: Sequence[PersonId]) -> list[bytes]:
    """The keys of the records of this kind that are about any of these people."""
    wanted = select(LINKS.c.record).where(LINKS.c.kind == kind, LINKS.c.person.in_(people))
    return list(connection.execute(wanted.distinct()).scalars())


def relink(connection: Connection, kind: str, record: bytes, people: Iterable[PersonId]) -> None:
    """Replace the people whom a record is about."""
    unlink(connection, kind, [record])
    link(connection, kind, ((person, record) for person in people))


def count_shared(
    connection: Connection, people: Sequence[PersonId], others: Iterable[PersonId]
) -> int:
    """Count the linked records, of all kinds, that are about both `people` and any of `others`."""
    own, other = LINKS.alias("own"), LINKS.alias("other")
    pairs = (
        select(own.c.kind, own.c.record)
        .join(other, (other.c.kind == own.c.kind) & (other.c.record == own.c.record))
        .where(own.c.person.in_(people))
    )
    return len(
        {
            (row.kind, row.record)
            for some in batched(others)
            for row in connection.execute(pairs.where(other.c.person.in_(some)))
        }
    )


def log_erased(connection: Connection, people: Iterable[PersonId]) -> None:
    """Delete the links of these ids and record that their records were erased."""
    for some in batched(set(people)):
        connection.execute(delete(LINKS).where(LINKS.c.person.in_(some)))
        connection.execute(delete(ERASED).where(ERASED.c.person.in_(some)))
        connection.execute(insert(ERASED), [{"person": person} for person in some])


def erased(connection: Connection) -> set[PersonId]:
    """Return the ids whose records were erased from this store."""
    return set(connection.scalars(select(ERASED.c.person)))
