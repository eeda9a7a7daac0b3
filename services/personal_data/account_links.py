"""Finds everyone whose freeze applies to a person or an account, however the account is written.

The work depends on the number of accounts that are looked up, and not on the number of freezes.
"""

from collections import defaultdict
from collections.abc import Collection
from typing import Final

from sqlalchemy import Connection, select

from tallystick.services.personal_data import identifiers
from tallystick.services.personal_data.identifier_cipher import IdentifierCipher
from tallystick.services.personal_data.person_keys import KEY_LIST, MARKS, PEOPLE
from tallystick.services.sql.batches import batched
from tallystick.services.sql.key_lists import InKeyList

LinkedIds = dict[bytes | str, set[bytes]]
Spellings = dict[str, dict[str, bytes]]

_LINKED: Final = PEOPLE.alias("linked")
_GROUPS: Final = (
    select(PEOPLE.c.id, _LINKED.c.id, MARKS.c.sealed)
    .join_from(PEOPLE, _LINKED, _LINKED.c.one == PEOPLE.c.one)
    .outerjoin(MARKS, MARKS.c.person == _LINKED.c.id)
    .where(PEOPLE.c.id.in_(KEY_LIST))
)
_OWNERS: Final = select(MARKS).where(InKeyList(MARKS.c.token) | InKeyList(MARKS.c.number))


def read_linked_ids(
    connection: Connection, cipher: IdentifierCipher, keys: Collection[bytes | str]
) -> LinkedIds:
    """Return the ids and ledger accounts behind each person id or account identifier."""
    linked = defaultdict[bytes | str, set[bytes]](set)
    holders = defaultdict[str, set[bytes | str]](set)

    def read_groups(people: set[bytes]) -> None:
        linked.update({person: {person} for person in people})
        for batch in batched(people):
            for person, id_, sealed in connection.execute(_GROUPS, {"keys": batch}).all():
                linked[person].add(id_)
                mark = cipher.decrypt(sealed) if sealed else ""
                holders[mark].add(person)
                if mark.startswith(identifiers.ACCOUNT):
                    linked[person].add(bytes.fromhex(mark.removeprefix(identifiers.ACCOUNT)))

    read_groups({key for key in keys if isinstance(key, bytes)})
    texts = {key for key in keys if isinstance(key, str)}
    for mark in texts:
        holders[mark].add(mark)
    found = read_spellings(connection, cipher, holders, texts)
    links = [(key, id_) for mark in found for id_ in found[mark].values() for key in holders[mark]]
    read_groups({person for _, person in links if person not in linked})
    results = {key: set(linked[key]) for key in keys}
    for key, person in links:
        results[key] |= linked[person]
    return results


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
