"""Helpers for encrypting rows of user data, such as payment references, notes and webhooks.

Each row is encrypted with the keys of the people whose accounts it mentions, and is bound to its
own identity so that it cannot be moved.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from sqlalchemy import ColumnElement, Connection, Table, select, update

from tallystick.services.personal_data.identifiers import ledger_account_identifier
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.record_kinds import DataSubject, Separation
from tallystick.services.personal_data.vault import PersonId, Vault

BANK_PERSON_MARK: Final = "house:books"
"""Identifier of the pseudo-person whose key encrypts the bank's own data."""


def lookup_account_owners(vault: Vault, accounts: Sequence[bytes]) -> list[PersonId]:
    """Return the person who owns each account."""
    return vault.get_or_create_persons(
        [[ledger_account_identifier(account)] for account in accounts]
    )


def encode_person_ids(people: Iterable[PersonId]) -> bytes:
    """Encode the ids of the people whose keys encrypt a row, for the row's `people` column."""
    return b"".join(people)


def decode_person_ids(column: bytes) -> list[PersonId]:
    """Decode a row's `people` column into the ids of the people whose keys encrypt the row."""
    if len(column) == ID_BYTES:  # the common case
        return [PersonId(column)]
    return [PersonId(column[start : start + ID_BYTES]) for start in range(0, len(column), ID_BYTES)]


def reassign_rows(
    connection: Connection,
    vault: Vault,
    separation: Separation,
    table: Table,
    get_associated_data: Callable[[bytes, bytes], str],
    *conditions: ColumnElement[bool],
) -> None:
    """Re-encrypt each account's rows with the key of the account's owner after a separation."""
    for account in DataSubject((), tuple(separation.owners)).accounts:
        owner = separation.owners[ledger_account_identifier(account)]
        query = select(table).where(
            table.c.account == account, table.c.people != owner, *conditions
        )
        for row in connection.execute(query).all():
            associated_data = get_associated_data(account, row.id)
            plaintext = vault.open(decode_person_ids(row.people), row.sealed, associated_data)
            if plaintext is not None:
                same_row = [column == row._mapping[column] for column in table.primary_key]
                ciphertext = vault.encrypt([owner], plaintext, associated_data)
                connection.execute(
                    update(table)
                    .where(*same_row)
                    .values(people=encode_person_ids([owner]), sealed=ciphertext)
                )


def reference_associated_data(account: bytes, id_: bytes) -> str:
    return "reference " + (account + id_).hex()


def note_associated_data(account: bytes, id_: bytes | None) -> str:
    return "note " + (account + (id_ or b"")).hex()


def approval_associated_data(account: bytes, id_: bytes) -> str:
    return "approval " + (account + id_).hex()


WEBHOOK_PURPOSE: Final = "webhook"
REFERENCE_PURPOSE: Final = "reference"
"""Purpose labels for search tokens."""
