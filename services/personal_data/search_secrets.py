"""Adds, identifies and drops the secrets of the search tokens in the key database."""

from hashlib import blake2b
from os import urandom

from sqlalchemy import Connection, delete, func, insert, select

from tallystick.services.personal_data.person_keys import (
    ID_BYTES,
    KEY_BYTES,
    SECRETS,
)
from tallystick.services.personal_data.vault import Vault


def list_secret_ids(vault: Vault) -> list[bytes]:
    """Return a hash of each secret, newest first. Numbers can repeat after a restore."""
    return list(vault.keys.read(_read_numbers))


def add_search_secret(vault: Vault) -> bytes:
    """Add a secret for new tokens, and return its id. Searches also use the earlier ones."""
    secret = urandom(KEY_BYTES)

    def insert_secret(keys: Connection) -> None:
        last_number = keys.execute(select(func.max(SECRETS.c.number))).scalar_one()
        keys.execute(insert(SECRETS), {"number": last_number + 1, "secret": secret})

    vault.keys.write(insert_secret)
    vault.clear_cache()
    return _derive_id(secret)


def drop_secrets_before(vault: Vault, secret_id: bytes) -> None:
    """Delete the secrets that precede this one. Rows with their tokens can no longer be found."""

    def delete_secrets(keys: Connection) -> None:
        number = _read_numbers(keys).get(secret_id, 0)
        keys.execute(delete(SECRETS).where(SECRETS.c.number < number))

    vault.keys.write(delete_secrets)
    vault.clear_cache()


def _read_numbers(keys: Connection) -> dict[bytes, int]:
    rows = keys.execute(select(SECRETS).order_by(SECRETS.c.number.desc()))
    return {_derive_id(row.secret): row.number for row in rows}


def _derive_id(secret: bytes) -> bytes:
    return blake2b(b"tallystick/secret-id", digest_size=ID_BYTES, key=secret).digest()
