"""Defines the tables that hold per-person encryption keys, and tracks which identifiers, such as
IBANs, belong to the same person.

Each unique identifier (mark) has its own id and its own random key. A person is a group of ids,
formed when one record names several identifiers. Because no key is shared, a group that was formed
by mistake can be split again. Names never join groups, since many people share a name.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import islice
from os import urandom
from typing import Any, Final, NamedTuple, TypeVar

from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    Connection,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    delete,
    insert,
    select,
    update,
)

from tallystick.services.personal_data.identifier_cipher import MarkCipher
from tallystick.services.personal_data.identifiers import ACCOUNT, NAME, NUMBER_MARK

T = TypeVar("T")

KEY_BYTES: Final = 32
ID_BYTES: Final = 16
TOGETHER_MAX: Final = 1_000
"""Maximum number of values in one SQL condition."""

KEYS: Final = MetaData()
BOOK: Final = Table(
    "key_database",
    KEYS,
    Column("name", LargeBinary, primary_key=True),
    Column("format", Integer, nullable=False),
)
"""One row. `name` was the store secret in format 1, and is empty since format 2."""
STORES: Final = Table(
    "key_stores",
    KEYS,
    Column("fingerprint", LargeBinary, primary_key=True),
    Column("secret", LargeBinary),
    Column("replaces_another", Boolean, nullable=False),
)
"""The stores that use these keys; more than one only after a store was lost. `secret` is kept only
until the store has durably saved it. `replaces_another` is cleared by `people repair`."""
PEOPLE: Final = Table(
    "people",
    KEYS,
    Column("id", LargeBinary, primary_key=True),
    Column("one", LargeBinary, nullable=False),
    Column("key", LargeBinary, nullable=False),
)
"""`one`: the id that represents the group."""
Index("people_one", PEOPLE.c.one)
MARKS: Final = Table(
    "people_marks",
    KEYS,
    Column("token", LargeBinary, primary_key=True),
    Column("person", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("number", LargeBinary),
)
"""Identifiers that belong to one person. `number`: token of an account number without its bank."""
Index("people_marks_person", MARKS.c.person)
Index("people_marks_number", MARKS.c.number)
NAMES: Final = Table(
    "people_names",
    KEYS,
    Column("token", LargeBinary, primary_key=True),
    Column("person", LargeBinary, primary_key=True),
    Column("sealed", LargeBinary, nullable=False),
)
"""Names of people who also have a unique identifier."""
Index("people_names_person", NAMES.c.person)
SECRETS: Final = Table(
    "secrets",
    KEYS,
    Column("number", Integer, primary_key=True),
    Column("secret", LargeBinary, nullable=False),
)
"""Keys of the search tokens in the store; the highest number is the newest."""
HOLDS: Final = Table(
    "people_holds",
    KEYS,
    Column("person", LargeBinary, primary_key=True),
    Column("fingerprint", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("since_ms", BigInteger, nullable=False),
)
"""Legal holds with their encrypted reason: one row for each id that the person had at the time."""
ERASURES: Final = Table(
    "key_erasures",
    KEYS,
    Column("person", LargeBinary, primary_key=True),
    Column("fingerprint", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
)
"""The erasure log. `sealed`: the id's ledger accounts, which are needed to repeat the erasure in a
restored store. It holds no name or IBAN."""
SCRUBS_DUE: Final = Table("key_scrubs_due", KEYS, Column("id", LargeBinary, primary_key=True))
"""One row for each deletion whose remains may still be in the database's files."""


class _Owner(NamedTuple):
    id: bytes
    group: bytes


def known(
    connection: Connection, cipher: MarkCipher, each: Sequence[Sequence[str]]
) -> list[bytes | None]:
    """Look up the person for each set of identifiers, such as a name and an IBAN. Return their id,
    or None if the set is not yet fully recorded as one person.

    The id is that of the set's primary identifier.
    """
    unique = [unique_marks(marks) for marks in each]
    owner = _owners(connection, cipher, {mark for own in unique for mark in own})
    ids: list[bytes | None] = []
    for own in unique:
        groups = {owner[mark].group if mark in owner else None for mark in own}
        ids.append(owner[own[0]].id if len(groups) == 1 and None not in groups else None)
    names = [
        {(id_, mark) for mark in marks if id_ is not None and mark not in own}
        for id_, marks, own in zip(ids, each, unique, strict=True)
    ]
    missing = _missing_names(connection, cipher, {pair for some in names for pair in some})
    return [None if some & missing else id_ for id_, some in zip(ids, names, strict=True)]


def note(connection: Connection, cipher: MarkCipher, each: Sequence[Sequence[str]]) -> list[bytes]:
    """Record that each set of identifiers belongs to one person, and return that person's id. Keys
    are created for new identifiers, and existing people are merged as needed.
    """
    unique = [unique_marks(marks) for marks in each]
    owner = _owners(connection, cipher, {mark for own in unique for mark in own})
    people: list[dict[str, Any]] = []
    marked: list[dict[str, Any]] = []
    for own in unique:
        groups = list(dict.fromkeys(owner[mark].group for mark in own if mark in owner))
        if len(groups) > 1:
            _flush(connection, people, PEOPLE)
            connection.execute(update(PEOPLE).where(PEOPLE.c.one.in_(groups)).values(one=groups[0]))
            owner = {
                mark: _Owner(had.id, groups[0]) if had.group in groups else had
                for mark, had in owner.items()
            }
        for mark in own:
            if mark not in owner:
                id_ = urandom(ID_BYTES)
                groups = groups or [id_]
                owner[mark] = _Owner(id_, groups[0])
                people.append({"id": id_, "one": groups[0], "key": urandom(KEY_BYTES)})
                marked.append(mark_row(cipher, mark, id_))
    _flush(connection, people, PEOPLE)
    _flush(connection, marked, MARKS)
    ids = [owner[own[0]].id for own in unique]
    sets = zip(ids, each, unique, strict=True)
    names = {(id_, mark) for id_, marks, own in sets for mark in marks if mark not in own}
    add_names(connection, cipher, names)
    return ids


def unique_marks(marks: Sequence[str]) -> list[str]:
    """Return the identifiers that are unique to a person, the primary one first.

    An IBAN or an account number precedes a ledger account. A name counts only if it is alone.
    """
    own = {mark for mark in marks if not mark.startswith(NAME)} or set(marks)
    return sorted(own, key=lambda mark: (mark.startswith(ACCOUNT), mark))


def mark_row(cipher: MarkCipher, mark: str, person: bytes) -> dict[str, Any]:
    """Build the `MARKS` row for a unique identifier."""
    is_number = mark.startswith(NUMBER_MARK)
    number = cipher.token("/" + mark.rpartition("/")[2]) if is_number else None
    return name_row(cipher, mark, person) | {"number": number}


def name_row(cipher: MarkCipher, mark: str, person: bytes) -> dict[str, Any]:
    """Build the `NAMES` row for a name."""
    return {"token": cipher.token(mark), "person": person, "sealed": cipher.encrypt(mark)}


def found(connection: Connection, cipher: MarkCipher, mark: str) -> list[bytes]:
    """Return the ids of the people who have this identifier. A name can match several people."""
    token = cipher.token(mark)
    return sorted(
        {
            group
            for table in (MARKS, NAMES)
            for group in connection.scalars(
                select(PEOPLE.c.one)
                .join(table, PEOPLE.c.id == table.c.person)
                .where(table.c.token == token)
            )
        }
    )


def with_number(connection: Connection, cipher: MarkCipher, number: str) -> list[bytes]:
    """Return the ids of the people who have this account number at any bank."""
    groups = select(PEOPLE.c.one).join(MARKS, PEOPLE.c.id == MARKS.c.person)
    return list(connection.scalars(groups.where(MARKS.c.number == cipher.token("/" + number))))


def marks_by_id(
    connection: Connection, cipher: MarkCipher, people: Iterable[bytes], table: Table = MARKS
) -> list[tuple[bytes, str]]:
    """Return the decrypted identifiers of these people as (person id, identifier) pairs.

    `table` selects unique identifiers (`MARKS`) or names (`NAMES`).
    """
    return [
        (row.person, cipher.decrypt(row.sealed))
        for some in batched(people)
        for row in connection.execute(select(table).where(table.c.person.in_(some)))
    ]


def marks_of(connection: Connection, cipher: MarkCipher, people: Sequence[bytes]) -> list[str]:
    """Return all identifiers of these people, including their names."""
    tables = (MARKS, NAMES)
    return sorted(
        {mark for table in tables for _, mark in marks_by_id(connection, cipher, people, table)}
    )


def ids_of(connection: Connection, person: bytes) -> list[bytes]:
    """Return all ids that belong to the same person as this id. A person has one id for each unique
    identifier, such as an IBAN.
    """
    one = select(PEOPLE.c.one).where(PEOPLE.c.id == person).scalar_subquery()
    return sorted(connection.execute(select(PEOPLE.c.id).where(PEOPLE.c.one == one)).scalars())


def keys_of(connection: Connection, people: Iterable[bytes]) -> dict[bytes, bytes]:
    """Return the encryption key for each of these person ids, omitting people who have been
    erased.
    """
    return {
        row.id: row.key
        for some in batched(people)
        for row in connection.execute(
            select(PEOPLE.c.id, PEOPLE.c.key).where(PEOPLE.c.id.in_(some))
        )
    }


def batched(values: Iterable[T]) -> Iterator[list[T]]:
    """Split values into batches that are small enough for one SQL condition in any database."""
    rest = iter(values)
    while some := list(islice(rest, TOGETHER_MAX)):
        yield some


def add_names(connection: Connection, cipher: MarkCipher, names: set[tuple[bytes, str]]) -> None:
    """Store each (person id, normalized name) pair that is not stored yet."""
    missing = _missing_names(connection, cipher, names)
    _flush(connection, [name_row(cipher, mark, person) for person, mark in missing], NAMES)


def remove_names(
    connection: Connection, cipher: MarkCipher, names: Iterable[tuple[bytes, str]]
) -> None:
    """Delete these (id, name mark) pairs."""
    for person, mark in names:
        connection.execute(
            delete(NAMES).where(NAMES.c.person == person, NAMES.c.token == cipher.token(mark))
        )


def split_shared_keys(
    connection: Connection, cipher: MarkCipher, person: bytes
) -> dict[str, bytes]:
    """Give each of a person's identifiers its own id and encryption key, and return the ids by
    identifier.

    Only ids of format 1 have several identifiers. Such an id stays in the group, without any.
    """
    marks = marks_by_id(connection, cipher, ids_of(connection, person))
    count = Counter(id_ for id_, _ in marks)
    owners = {mark: id_ for id_, mark in marks}
    for shared, mark in marks:
        if count[shared] == 1:
            continue
        new = owners[mark] = urandom(ID_BYTES)
        group = connection.scalar(select(PEOPLE.c.one).where(PEOPLE.c.id == shared))
        connection.execute(insert(PEOPLE), {"id": new, "one": group, "key": urandom(KEY_BYTES)})
        connection.execute(
            update(MARKS).where(MARKS.c.token == cipher.token(mark)).values(person=new)
        )
        held = connection.execute(select(HOLDS).where(HOLDS.c.person == shared)).mappings().first()
        if held is not None:
            connection.execute(insert(HOLDS), {**held, "person": new})
    return owners


def regroup(connection: Connection, groups: Iterable[Collection[bytes]]) -> None:
    """Record that each of these sets of ids belongs to one separate person."""
    for ids in filter(None, groups):
        connection.execute(update(PEOPLE).where(PEOPLE.c.id.in_(ids)).values(one=min(ids)))


def log_erasures(connection: Connection, cipher: MarkCipher, people: Sequence[bytes]) -> None:
    """Add these ids to the erasure log, unless they are in it."""
    for some in batched(people):
        logged = connection.scalars(select(ERASURES.c.person).where(ERASURES.c.person.in_(some)))
        accounts: dict[bytes, list[str]] = {id_: [] for id_ in set(some) - set(logged)}
        for id_, mark in marks_by_id(connection, cipher, list(accounts)):
            if mark.startswith(ACCOUNT):
                accounts[id_].append(mark)
        rows = [
            {"person": id_, "fingerprint": cipher.fingerprint, "sealed": cipher.encrypt(" ".join(marks))}
            for id_, marks in accounts.items()
        ]  # fmt: skip
        _flush(connection, rows, ERASURES)


def erase(connection: Connection, cipher: MarkCipher, people: Sequence[bytes]) -> int:
    """Delete the encryption keys, identifiers and legal holds of these people, and log the erasure.
    Return the number of keys destroyed.
    """
    log_erasures(connection, cipher, people)
    destroyed = 0
    for some in batched(people):
        for table in (MARKS, NAMES, HOLDS):
            connection.execute(delete(table).where(table.c.person.in_(some)))
        destroyed += connection.execute(delete(PEOPLE).where(PEOPLE.c.id.in_(some))).rowcount
        left = connection.execute(select(PEOPLE).where(PEOPLE.c.one.in_(some))).all()
        groups = {row.one for row in left}
        regroup(connection, ([row.id for row in left if row.one == one] for one in groups))
    request_scrub(connection)
    return destroyed


def request_scrub(connection: Connection) -> None:
    """Record that the database files must be purged, because this transaction deletes data that
    must not remain on disk.
    """
    connection.execute(insert(SCRUBS_DUE), {"id": urandom(ID_BYTES)})


def hold(
    connection: Connection, cipher: MarkCipher, person: bytes, reason: str, now_ms: int
) -> None:
    """Place a legal hold on a person, or release it if `reason` is empty."""
    ids = ids_of(connection, person)
    connection.execute(delete(HOLDS).where(HOLDS.c.person.in_(ids)))
    if reason:
        sealed = cipher.encrypt(reason)
        row = {"fingerprint": cipher.fingerprint, "sealed": sealed, "since_ms": now_ms}
        _flush(connection, [row | {"person": id_} for id_ in ids], HOLDS)


def _owners(connection: Connection, cipher: MarkCipher, marks: Iterable[str]) -> dict[str, _Owner]:
    by_token = {cipher.token(mark): mark for mark in marks}
    return {
        by_token[row.token]: _Owner(row.id, row.one)
        for some in batched(by_token)
        for row in connection.execute(
            select(MARKS.c.token, PEOPLE.c.id, PEOPLE.c.one)
            .join(PEOPLE, PEOPLE.c.id == MARKS.c.person)
            .where(MARKS.c.token.in_(some))
        )
    }


def _missing_names(
    connection: Connection, cipher: MarkCipher, names: set[tuple[bytes, str]]
) -> set[tuple[bytes, str]]:
    stored = {
        (row.person, row.token)
        for some in batched({person for person, _ in names})
        for row in connection.execute(
            select(NAMES.c.person, NAMES.c.token).where(NAMES.c.person.in_(some))
        )
    }
    return {(person, mark) for person, mark in names if (person, cipher.token(mark)) not in stored}


def _flush(connection: Connection, rows: list[dict[str, Any]], table: Table) -> None:
    if rows:
        connection.execute(insert(table), rows)
        rows.clear()
