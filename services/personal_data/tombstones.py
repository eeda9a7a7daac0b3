"""Remembers that an erased record has used an identifier, such as a payment's `TxId`.

A tombstone is a keyed hash of that text, logged like an erased id. It therefore survives a purge,
and a restore of either database.
"""

from collections.abc import Collection

from sqlalchemy import Connection

from tallystick.services.personal_data.person_keys import ERASURES, log_erasures
from tallystick.services.personal_data.tables import ERASED, record_erasure_and_unlink
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import find_present


def add_tombstones(connection: Connection, vault: Vault, texts: Collection[str]) -> None:
    """Log these texts in the key database now, and in the store with the caller's transaction."""
    if ids := [_derive_id(vault, text) for text in texts]:
        cipher = vault.cipher_for_identifiers
        vault.keys.write(lambda keys: log_erasures(keys, cipher, ids))
        record_erasure_and_unlink(connection, ids)


def find_tombstones(connection: Connection, vault: Vault, texts: Collection[str]) -> set[str]:
    """Return those of these texts that either database has logged."""
    if not texts:
        return set()
    text_by_id = {_derive_id(vault, text): text for text in texts}
    ids = find_present(connection, ERASED.c.person, text_by_id)
    ids |= vault.keys.read(lambda keys: find_present(keys, ERASURES.c.person, text_by_id))
    return {text_by_id[id_] for id_ in ids}


def _derive_id(vault: Vault, text: str) -> PersonId:
    return PersonId(vault.cipher_for_identifiers.token(f"tombstone:{text}"))
