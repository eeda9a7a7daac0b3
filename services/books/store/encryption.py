"""How the rows of what people have added are sealed: for the people whose accounts they name, and for their own place in the table alone."""

from collections.abc import Iterable, Sequence
from typing import Final

from tallystick.services.personal_data.identifiers import account_mark
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.vault import PersonId, Vault

HOUSE: Final = "house:books"
"""The mark of a person who is nobody: what belongs to the bank itself is sealed with his key."""


def holders(vault: Vault, accounts: Sequence[bytes]) -> list[PersonId]:
    """Whose accounts these are."""
    return vault.persons([[account_mark(account)] for account in accounts])


def written(people: Iterable[PersonId]) -> bytes:
    """The column `people`."""
    return b"".join(people)


def people_in(column: bytes) -> list[PersonId]:
    """The same, read."""
    if len(column) == ID_BYTES:  # nearly always
        return [PersonId(column)]
    return [PersonId(column[start : start + ID_BYTES]) for start in range(0, len(column), ID_BYTES)]


def reference_purpose(account: bytes, id_: bytes) -> str:
    return "reference " + (account + id_).hex()


def note_purpose(account: bytes, id_: bytes | None) -> str:
    return "note " + (account + (id_ or b"")).hex()


WEBHOOK: Final = "webhook"
REFERENCE: Final = "reference"
"""Purposes of tokens."""
