"""Finds everyone whose freeze applies to a person or an account, however the account is written.

The work depends on the number of accounts that are looked up, and not on the number of freezes.
"""

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from sqlalchemy import Connection, select

from tallystick.services.personal_data import identifiers
from tallystick.services.personal_data.identifier_cipher import IdentifierCipher
from tallystick.services.personal_data.person_keys import KEY_LIST, MARKS, PEOPLE
from tallystick.services.sql.batches import batched
from tallystick.services.sql.key_lists import InKeyList

LinkedIds = dict[bytes | str, frozenset[bytes]]
"""Keys with the same ids share one set. A ledger account can have thousands of IBANs."""
Spellings = dict[str, dict[str, bytes]]

_LINKED: Final = PEOPLE.alias("linked")
_GROUPS: Final = (
    select(_LINKED.c.one, _LINKED.c.id, MARKS.c.sealed)
    .outerjoin_from(_LINKED, MARKS, MARKS.c.person == _LINKED.c.id)
    .where(_LINKED.c.one.in_(select(PEOPLE.c.one).where(PEOPLE.c.id.in_(KEY_LIST))))
)
_OWNERS: Final = select(MARKS).where(InKeyList(MARKS.c.token) | InKeyList(MARKS.c.number))


@dataclass(eq=False, slots=True)
class _Group:
    """The ids and ledger accounts of one person, and their identifiers."""

    ids: set[bytes] = field(default_factory=set)
    marks: set[str] = field(default_factory=set)


def read_linked_ids(
    connection: Connection, cipher: IdentifierCipher, keys: Collection[bytes | str]
) -> LinkedIds:
    """Return the ids and ledger accounts behind each person id or account identifier."""
    texts = {key for key in keys if isinstance(key, str)}
    groups = _read_groups(connection, cipher, {key for key in keys if isinstance(key, bytes)})
    marks = texts.union(*(group.marks for group in set(groups.values())))
    spellings = read_spellings(connection, cipher, marks, texts)
    owners = {person for others in spellings.values() for person in others.values()}
    groups |= _read_groups(connection, cipher, owners - groups.keys())

    def find_owners(mark: str) -> frozenset[_Group]:
        return frozenset(groups[person] for person in spellings.get(mark, {}).values())

    @cache
    def find_linked_groups(group: _Group) -> frozenset[_Group]:
        return frozenset([group]).union(*map(find_owners, group.marks))

    @cache
    def join_ids(linked: frozenset[_Group]) -> frozenset[bytes]:
        return frozenset[bytes]().union(*(group.ids for group in linked))

    return {
        key: join_ids(find_owners(key) if isinstance(key, str) else find_linked_groups(groups[key]))
        for key in keys
    }


def merge_linked_ids(linked: LinkedIds) -> set[bytes]:
    """Return the ids of all keys. A set that many keys share is read once."""
    return set[bytes]().union(*set(linked.values()))


def _read_groups(
    connection: Connection, cipher: IdentifierCipher, people: set[bytes]
) -> dict[bytes, _Group]:
    """Return the group of each of these ids, and of the other ids in those groups."""
    groups: dict[bytes, _Group] = {}
    for batch in batched(person for person in people if person not in groups):
        by_root = defaultdict[bytes, _Group](_Group)
        for root, person, sealed in connection.execute(_GROUPS, {"keys": batch}).all():
            group = groups[person] = by_root[root]
            group.ids.add(person)
            if sealed:
                group.marks.add(mark := cipher.decrypt(sealed))
                if mark.startswith(identifiers.ACCOUNT):
                    group.ids.add(bytes.fromhex(mark.removeprefix(identifiers.ACCOUNT)))
    return groups | {person: _Group({person}) for person in people - groups.keys()}


def read_spellings(
    connection: Connection,
    cipher: IdentifierCipher,
    marks: Collection[str],
    exact_marks: Collection[str] = (),
) -> Spellings:
    """Return the known spellings of accounts. `exact_marks` are also looked up as written."""
    texts = set(exact_marks)
    for mark in marks:
        if number := identifiers.split_account(mark)[1]:
            texts.update([f"/{number}"], identifiers.list_iban_identifiers(mark))
    owners = {
        cipher.decrypt(row.sealed): row.person
        for batch in batched(map(cipher.token, texts))
        for row in connection.execute(_OWNERS, {"keys": batch})
    }
    spellings: Spellings = {}
    for mark, other in identifiers.iter_same_accounts(marks, sorted(owners)) if owners else ():
        spellings.setdefault(mark, {})[other] = owners[other]
    return spellings
