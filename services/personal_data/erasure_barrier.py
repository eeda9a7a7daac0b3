"""Keeps new records from being stored under a key that an erasure is about to destroy.

An erasure checks and deletes a person's records in one transaction, and destroys the keys
afterwards. A writer therefore either commits before those checks, or finds the erasure's log entry
and needs a new key. SQLite's single writer orders the two, and on PostgreSQL a lock does.
"""

from collections.abc import Iterable
from typing import Final

from sqlalchemy import Connection, func, insert, select

from tallystick.services.personal_data.person_keys import detach_identifiers
from tallystick.services.personal_data.tables import ERASED
from tallystick.services.personal_data.vault import PersonId, SubjectErased, Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.key_lists import InKeyList

_LOCK: Final = int.from_bytes(b"erasure")
_SHARE_LOCK: Final = select(func.pg_advisory_xact_lock_shared(_LOCK))
_ERASED_IDS: Final = select(ERASED.c.person).where(InKeyList(ERASED.c.person))


def block_new_records(connection: Connection) -> None:
    """Wait for the transactions that delay erasures, and make later ones wait for this one."""
    if connection.dialect.name == "postgresql":
        connection.execute(select(func.pg_advisory_xact_lock(_LOCK)))


def refuse_new_records(connection: Connection, person: PersonId) -> None:
    """Log an erasure that needs no checks, so that a later transaction finds all of its records."""
    block_new_records(connection)
    if not _find_erased_ids(connection, [person]):
        connection.execute(insert(ERASED), {"person": person})


def delay_erasures(connection: Connection) -> None:
    """Make erasures wait until the transaction ends. Call it before changing a person's rows."""
    if connection.dialect.name == "postgresql":
        connection.execute(_SHARE_LOCK)


def require_not_erased(connection: Connection, vault: Vault, people: Iterable[PersonId]) -> None:
    """Admit records that were encrypted for these people before the transaction began.

    Raises:
        SubjectErased: One of them has been erased. Looking them up again gives them a new key.
    """
    delay_erasures(connection)
    if erased_ids := _find_erased_ids(connection, people):
        _detach_people(connection, vault, erased_ids)
        raise SubjectErased("a person in this request has just been erased; send it again")


def free_erased_identifiers(connection: Connection, vault: Vault, marks: Iterable[str]) -> None:
    """Make the next lookup of these identifiers create a new key if their erasure has committed.

    The caller must hold a lock that erasures wait for.
    """
    if erased_ids := _find_erased_ids(connection, vault.find_own_ids(marks)):
        _detach_people(connection, vault, erased_ids)


def _find_erased_ids(connection: Connection, ids: Iterable[bytes]) -> list[PersonId]:
    return [
        person
        for batch in batched(set(ids))
        for person in connection.scalars(_ERASED_IDS, {"keys": batch})
    ]


def _detach_people(connection: Connection, vault: Vault, people: Iterable[PersonId]) -> None:
    """Delete the identifiers of erased people, so that no writer waits for an interrupted erasure.
    Their keys remain, so it is still reported.
    """
    linked_ids = (id_ for person in people for id_ in vault.get_ids_and_identifiers(person)[0])
    erased_ids, cipher = _find_erased_ids(connection, linked_ids), vault.cipher_for_identifiers
    vault.keys.write(lambda keys: detach_identifiers(keys, cipher, erased_ids))
