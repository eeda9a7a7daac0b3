"""Defines the tables that hold per-person encryption keys, and tracks which identifiers, such as
IBANs, belong to the same person.

Each unique identifier (mark) has its own id and its own random key. A person is a group of ids,
formed when one record names several identifiers. Because no key is shared, a group that was formed
by mistake can be split again. Names never join groups, since many people share a name.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from os import urandom
from typing import Any, Final, NamedTuple

from sqlalchemy import (
    BigInteger,
    BindParameter,
    Boolean,
    Column,
    Connection,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    bindparam,
    delete,
    insert,
    select,
    update,
)

from tallystick.services.personal_data.identifier_cipher import IdentifierCipher
from tallystick.services.personal_data.identifiers import ACCOUNT, NAME, NUMBER_MARK
from tallystick.services.personal_data.name_spelling import derive_name_key
from tallystick.services.sql.batches import VALUES_PER_QUERY_MAX, batched
from tallystick.services.sql.bulk_insert import insert_mappings
from tallystick.services.sql.key_lists import InKeyList

KEY_BYTES: Final = 32
ID_BYTES: Final = 16

KEYS: Final = MetaData(info={"owner": "personal_data"})
KEY_DATABASE_INFO: Final = Table(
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
until the store has durably saved it. `replaces_another` is cleared by `personal-data repair`."""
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
"""Names of people who also have a unique identifier. Each has a row for its exact spelling, and one
for all spellings (`compute_spelling_token`)."""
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
"""The erasure log. `sealed`: the id's ledger accounts and `RECORD` marks, which are needed to
repeat the erasure in a restored store. It holds no name or IBAN."""
SCRUBS_DUE: Final = Table("key_scrubs_due", KEYS, Column("id", LargeBinary, primary_key=True))
"""One row for each deletion whose remains may still be in the database's files."""

KEY_LIST: Final[BindParameter[Any]] = bindparam("keys", expanding=True)
"""The parameter for one of `batched`'s lists, in a statement that is built only once."""
_KEYS: Final = select(PEOPLE.c.id, PEOPLE.c.key).where(InKeyList(PEOPLE.c.id))
_NAMES: Final = select(NAMES.c.person, NAMES.c.token).where(InKeyList(NAMES.c.person))
_TOKENS: Final = select(MARKS.c.token).where(InKeyList(MARKS.c.token))
_OWNERS: Final = (
    select(MARKS.c.token, PEOPLE.c.id, PEOPLE.c.one, PEOPLE.c.key, NAMES.c.token)
    .join_from(MARKS, PEOPLE, PEOPLE.c.id == MARKS.c.person)
    .outerjoin(NAMES, NAMES.c.person == PEOPLE.c.id)
    .where(MARKS.c.token.in_(KEY_LIST))
)


class Owner(NamedTuple):
    """The id that a unique identifier belongs to."""

    id: bytes
    group: bytes
    key: bytes
    name_tokens: set[bytes]


def find_owners(
    connection: Connection, cipher: IdentifierCipher, mark_sets: Sequence[Sequence[str]]
) -> list[Owner | None]:
    """Look up the person for each set of identifiers, such as a name and an IBAN. Return their id,
    or None if the set is not yet fully recorded as one person.

    The id is that of the set's primary identifier.
    """
    unique_sets = [select_unique_identifiers(marks) for marks in mark_sets]
    owners = fetch_owners(
        connection, cipher, {identifier for own_marks in unique_sets for identifier in own_marks}
    )
    results: list[Owner | None] = []
    for marks, own_marks in zip(mark_sets, unique_sets, strict=True):
        groups = {owners[mark].group if mark in owners else None for mark in own_marks}
        owner = owners.get(own_marks[0]) if len(groups) == 1 else None
        tokens = (cipher.token(mark) for mark in marks if mark not in own_marks)
        results.append(owner if owner and owner.name_tokens.issuperset(tokens) else None)
    return results


def register_people(
    connection: Connection, cipher: IdentifierCipher, mark_sets: Sequence[Sequence[str]]
) -> list[Owner]:
    """Record that each set of identifiers belongs to one person, and return that person's id. Keys
    are created for new identifiers, and existing people are merged as needed.
    """
    unique_sets = [select_unique_identifiers(marks) for marks in mark_sets]
    owners = fetch_owners(
        connection, cipher, {identifier for own_marks in unique_sets for identifier in own_marks}
    )
    person_rows: list[dict[str, Any]] = []
    mark_rows: list[dict[str, Any]] = []
    merged_into: dict[bytes, bytes] = {}

    def get_group(group: bytes) -> bytes:
        while group in merged_into:
            parent = merged_into[group]
            merged_into[group] = merged_into.get(parent, parent)  # keeps the chains short
            group = parent
        return group

    for own_marks in unique_sets:
        owner_groups = (get_group(owners[mark].group) for mark in own_marks if mark in owners)
        groups = list(dict.fromkeys(owner_groups))
        merged_into.update((group, groups[0]) for group in groups[1:])
        for identifier in own_marks:
            if identifier not in owners:
                person_id, key = urandom(ID_BYTES), urandom(KEY_BYTES)
                groups = groups or [person_id]
                owners[identifier] = Owner(person_id, groups[0], key, set())
                person_rows.append({"id": person_id, "one": groups[0], "key": key})
                mark_rows.append(build_identifier_row(cipher, identifier, person_id))
    _flush_rows(connection, person_rows, PEOPLE)
    _flush_rows(connection, mark_rows, MARKS)
    if merges := [{"former": group, "one": get_group(group)} for group in merged_into]:
        connection.execute(update(PEOPLE).where(PEOPLE.c.one == bindparam("former")), merges)
    results = [owners[own_marks[0]] for own_marks in unique_sets]
    names = {
        (owner.id, mark)
        for owner, marks, own_marks in zip(results, mark_sets, unique_sets, strict=True)
        for mark in marks
        if mark not in own_marks
    }
    stored = {(owner.id, token) for owner in owners.values() for token in owner.name_tokens}
    _flush_rows(connection, _build_name_rows(cipher, names, stored), NAMES)
    return [
        Owner(owner.id, get_group(owner.group), owner.key, owner.name_tokens) for owner in results
    ]


def select_unique_identifiers(marks: Sequence[str]) -> list[str]:
    """Return the identifiers that are unique to a person, the primary one first.

    An IBAN or an account number precedes a ledger account. A name counts only if it is alone.
    """
    if len(marks) == 1:
        return list(marks)
    own_marks = {identifier for identifier in marks if not identifier.startswith(NAME)} or set(
        marks
    )
    return sorted(own_marks, key=lambda identifier: (identifier.startswith(ACCOUNT), identifier))


def build_identifier_row(
    cipher: IdentifierCipher, identifier: str, person: bytes
) -> dict[str, Any]:
    """Build the `MARKS` row for a unique identifier."""
    is_number = identifier.startswith(NUMBER_MARK)
    number = cipher.token("/" + identifier.rpartition("/")[2]) if is_number else None
    return build_name_row(cipher, identifier, person) | {"number": number}


def build_name_row(cipher: IdentifierCipher, identifier: str, person: bytes) -> dict[str, Any]:
    """Build the `NAMES` row for a name."""
    return {
        "token": cipher.token(identifier),
        "person": person,
        "sealed": cipher.encrypt(identifier),
    }


def compute_spelling_token(cipher: IdentifierCipher, name: str) -> bytes:
    """Return the token that all spellings of a name identifier share."""
    return cipher.token("spelling:" + derive_name_key(name.removeprefix(NAME)))


def find_people_by_identifier(
    connection: Connection, cipher: IdentifierCipher, identifier: str
) -> list[bytes]:
    """Return the ids of the people who have this identifier. A name can match several people."""
    token = cipher.token(identifier)
    person_ids: set[bytes] = set()
    for table in (MARKS, NAMES):
        query = select(PEOPLE.c.one).join(table, PEOPLE.c.id == table.c.person)
        person_ids.update(connection.scalars(query.where(table.c.token == token)))
    return sorted(person_ids)


def find_people_by_account_number(
    connection: Connection, cipher: IdentifierCipher, number: str
) -> list[bytes]:
    """Return the ids of the people who have this account number at any bank."""
    query = select(PEOPLE.c.one).join(MARKS, PEOPLE.c.id == MARKS.c.person)
    return list(connection.scalars(query.where(MARKS.c.number == cipher.token("/" + number))))


def fetch_identifiers_by_person(
    connection: Connection, cipher: IdentifierCipher, people: Iterable[bytes], table: Table = MARKS
) -> list[tuple[bytes, str]]:
    """Return the decrypted identifiers of these people as (person id, identifier) pairs.

    `table` selects unique identifiers (`MARKS`) or names (`NAMES`).
    """
    return [
        (row.person, cipher.decrypt(row.sealed))
        for batch in batched(people)
        for row in connection.execute(select(table).where(table.c.person.in_(batch)))
    ]


def fetch_person_identifiers(
    connection: Connection, cipher: IdentifierCipher, people: Sequence[bytes]
) -> list[str]:
    """Return all identifiers of these people, including their names."""
    tables = (MARKS, NAMES)
    return sorted(
        {
            identifier
            for table in tables
            for _, identifier in fetch_identifiers_by_person(connection, cipher, people, table)
        }
    )


def fetch_person_ids(connection: Connection, person: bytes) -> list[bytes]:
    """Return all ids that belong to the same person as this id. A person has one id for each unique
    identifier, such as an IBAN.
    """
    group_id = select(PEOPLE.c.one).where(PEOPLE.c.id == person).scalar_subquery()
    return sorted(connection.execute(select(PEOPLE.c.id).where(PEOPLE.c.one == group_id)).scalars())


def fetch_keys(connection: Connection, people: Iterable[bytes]) -> dict[bytes, bytes]:
    """Return the encryption key for each of these person ids, omitting people who have been
    erased.
    """
    return {
        person: key
        for batch in batched(people)
        for person, key in connection.execute(_KEYS, {"keys": batch}).all()
    }


def add_names(
    connection: Connection, cipher: IdentifierCipher, names: set[tuple[bytes, str]]
) -> None:
    """Store each (person id, normalized name) pair that is not stored yet."""
    _flush_rows(connection, list_missing_name_rows(connection, cipher, names), NAMES)


def remove_names(
    connection: Connection, cipher: IdentifierCipher, names: Iterable[tuple[bytes, str]]
) -> None:
    """Delete these (id, name mark) pairs."""
    people = set()
    for person, identifier in names:
        tokens = cipher.token(identifier), compute_spelling_token(cipher, identifier)
        connection.execute(delete(NAMES).where(NAMES.c.person == person, NAMES.c.token.in_(tokens)))
        people.add(person)
    # Another spelling may have shared a deleted row.
    remaining = fetch_identifiers_by_person(connection, cipher, people, NAMES)
    add_names(connection, cipher, set(remaining))


def split_shared_keys(
    connection: Connection, cipher: IdentifierCipher, person: bytes
) -> dict[str, bytes]:
    """Give each of a person's identifiers its own id and encryption key, and return the ids by
    identifier.

    Only ids of format 1 have several identifiers. Such an id stays in the group, without any.
    """
    marks = fetch_identifiers_by_person(connection, cipher, fetch_person_ids(connection, person))
    mark_counts = Counter(person_id for person_id, _ in marks)
    owners = {identifier: person_id for person_id, identifier in marks}
    for shared_id, identifier in marks:
        if mark_counts[shared_id] == 1:
            continue
        new_id = owners[identifier] = urandom(ID_BYTES)
        group = connection.scalar(select(PEOPLE.c.one).where(PEOPLE.c.id == shared_id))
        connection.execute(insert(PEOPLE), {"id": new_id, "one": group, "key": urandom(KEY_BYTES)})
        connection.execute(
            update(MARKS).where(MARKS.c.token == cipher.token(identifier)).values(person=new_id)
        )
        hold_query = select(HOLDS).where(HOLDS.c.person == shared_id)
        hold_row = connection.execute(hold_query).mappings().first()
        if hold_row is not None:
            connection.execute(insert(HOLDS), {**hold_row, "person": new_id})
    return owners


def regroup_people(connection: Connection, groups: Iterable[Collection[bytes]]) -> None:
    """Record that each of these sets of ids belongs to one separate person."""
    for ids in filter(None, groups):
        connection.execute(update(PEOPLE).where(PEOPLE.c.id.in_(ids)).values(one=min(ids)))


def log_erasures(
    connection: Connection,
    cipher: IdentifierCipher,
    people: Sequence[bytes],
    records: Sequence[str] = (),
) -> None:
    """Add these ids to the erasure log, each with the `RECORD` marks, unless they are in it."""
    for batch in batched(people):
        logged_ids = connection.scalars(
            select(ERASURES.c.person).where(ERASURES.c.person.in_(batch))
        )
        accounts: dict[bytes, list[str]] = {
            person_id: list(records) for person_id in set(batch) - set(logged_ids)
        }
        for person_id, identifier in fetch_identifiers_by_person(
            connection, cipher, list(accounts)
        ):
            if identifier.startswith(ACCOUNT):
                accounts[person_id].append(identifier)
        rows = [
            {
                "person": person_id,
                "fingerprint": cipher.fingerprint,
                "sealed": cipher.encrypt(" ".join(marks)),
            }
            for person_id, marks in accounts.items()
        ]
        _flush_rows(connection, rows, ERASURES)


def detach_identifiers(
    connection: Connection, cipher: IdentifierCipher, people: Sequence[bytes]
) -> None:
    """Log the erasure of these ids and delete their identifiers, so that no lookup returns them."""
    log_erasures(connection, cipher, people)
    for batch in batched(people):
        for table in (MARKS, NAMES):
            connection.execute(delete(table).where(table.c.person.in_(batch)))


def erase_people(connection: Connection, cipher: IdentifierCipher, people: Sequence[bytes]) -> int:
    """Delete the encryption keys, identifiers and legal holds of these people, and log the erasure.
    Return the number of keys destroyed.
    """
    detach_identifiers(connection, cipher, people)
    destroyed_count = 0
    for batch in batched(people):
        connection.execute(delete(HOLDS).where(HOLDS.c.person.in_(batch)))
        destroyed_count += connection.execute(delete(PEOPLE).where(PEOPLE.c.id.in_(batch))).rowcount
        remaining_rows = connection.execute(select(PEOPLE).where(PEOPLE.c.one.in_(batch))).all()
        groups = {row.one for row in remaining_rows}
        regroup_people(
            connection,
            ([row.id for row in remaining_rows if row.one == group_id] for group_id in groups),
        )
    request_scrub(connection)
    return destroyed_count


def request_scrub(connection: Connection) -> None:
    """Record that the database files must be purged, because this transaction deletes data that
    must not remain on disk.
    """
    connection.execute(insert(SCRUBS_DUE), {"id": urandom(ID_BYTES)})


def complete_scrubs(connection: Connection, requests: Iterable[bytes]) -> None:
    """Delete these rows of `SCRUBS_DUE`."""
    for batch in batched(requests):
        connection.execute(delete(SCRUBS_DUE).where(SCRUBS_DUE.c.id.in_(batch)))


def set_legal_hold(
    connection: Connection, cipher: IdentifierCipher, person: bytes, reason: str, now_ms: int
) -> None:
    """Place a legal hold on a person, or release it if `reason` is empty."""
    ids = fetch_person_ids(connection, person)
    connection.execute(delete(HOLDS).where(HOLDS.c.person.in_(ids)))
    if reason:
        sealed = cipher.encrypt(reason)
        row = {"fingerprint": cipher.fingerprint, "sealed": sealed, "since_ms": now_ms}
        _flush_rows(connection, [row | {"person": person_id} for person_id in ids], HOLDS)


def fetch_owners(
    connection: Connection, cipher: IdentifierCipher, marks: Iterable[str]
) -> dict[str, Owner]:
    """Return the owner of each of these unique identifiers that is known."""
    by_token = {cipher.token(identifier): identifier for identifier in marks}
    owners: dict[str, Owner] = {}
    tokens = list(by_token)
    if len(tokens) >= VALUES_PER_QUERY_MAX:  # an import, in which most identifiers are new
        results = (connection.scalars(_TOKENS, {"keys": batch}) for batch in batched(by_token))
        tokens = [token for result in results for token in result]
    for batch in batched(tokens):
        for token, person, group, key, name in connection.execute(_OWNERS, {"keys": batch}).all():
            owner = owners.setdefault(by_token[token], Owner(person, group, key, set()))
            if name is not None:
                owner.name_tokens.add(name)
    return owners


def list_missing_name_rows(
    connection: Connection, cipher: IdentifierCipher, names: set[tuple[bytes, str]]
) -> list[dict[str, Any]]:
    """Return the rows that `NAMES` lacks for these (person id, normalized name) pairs."""
    stored = {
        (person, token)
        for batch in batched({person for person, _ in names})
        for person, token in connection.execute(_NAMES, {"keys": batch}).all()
    }
    return _build_name_rows(cipher, names, stored)


def _build_name_rows(
    cipher: IdentifierCipher, names: set[tuple[bytes, str]], stored: set[tuple[bytes, bytes]]
) -> list[dict[str, Any]]:
    """Return the rows of these names, except for the `stored` pairs of an id and a token."""
    name_by_key = {
        (person, token): name
        for person, name in names
        for token in (cipher.token(name), compute_spelling_token(cipher, name))
    }
    return [
        {"token": token, "person": person, "sealed": cipher.encrypt(name)}
        for (person, token), name in name_by_key.items()
        if (person, token) not in stored
    ]


def _flush_rows(connection: Connection, rows: list[dict[str, Any]], table: Table) -> None:
    if rows:
        insert_mappings(connection, table, rows)
        rows.clear()
