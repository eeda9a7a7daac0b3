"""Keeps new records from being stored under a key that an erasure is about to destroy.

An erasure checks and deletes a person's records in one transaction, and destroys the keys
afterwards. A writer therefore either commits before those checks, or finds the erasure's log entry
and needs a new key. SQLite's single writer orders the two, and on PostgreSQL a lock does.
"""

from collections.abc import Iterable
from typing import Final

from sqlalchemy import Connection, func, select

from tallystick.services.personal_data.person_keys import detach_identifiers
from tallystick.services.personal_data.tables import ERASED
from tallystick.services.personal_data.vault import PersonId, SubjectErased, Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.key_lists import InKeyList

_LOCK: Final = int.from_bytes(b"erasure")
_SHARE_LOCK: Final = select(func.pg_advisory_xact_lock_shared(_LOCK))
_ERASED_IDS: Final = select(ERASED.c.person).where(InKeyList(ERASED.c.person))


def block_new_records(connection: Connection) -> None:
    """Wait for the transactions that have called `require_not_erased`, and make later ones wait
    until this one ends.
    """
    if connection.dialect.name == "postgresql":
        connection.execute(select(func.pg_advisory_xact_lock(_LOCK)))


def require_not_erased(connection: Connection, vault: Vault, people: Iterable[PersonId]) -> None:
    """Admit new records about these people, and delay erasures until the transaction ends.

    Raises:
        SubjectErased: One of them has been erased. Looking them up again gives them a new key.
    """
    if connection.dialect.name == "postgresql":
        connection.execute(_SHARE_LOCK)
    if detach_erased_ids(connection, vault, people):
        raise SubjectErased("a person in this request has just been erased; send it again")


def detach_erased_ids(connection: Connection, vault: Vault, people: Iterable[PersonId]) -> bool:
    """Free the identifiers of those ids whose erasure has committed. Return whether there were any.

    No writer then waits for an interrupted erasure. Its keys remain, so it is still reported.
    """
    erased_ids = [
        person
        for batch in batched(set(people))
        for person in connection.scalars(_ERASED_IDS, {"keys": batch})
    ]
    if erased_ids:
        cipher = vault.cipher_for_identifiers
        vault.keys.write(lambda keys: detach_identifiers(keys, cipher, erased_ids))
    return bool(erased_ids)
