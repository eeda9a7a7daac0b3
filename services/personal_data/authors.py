"""Pseudonyms for the users who write payee entries, notes and fraud dispositions.

The store holds `person:ID` in place of a token's subject. The subject is an identifier in the key
database, so erasing the user removes their name from every copy of the store.
"""

import re
from collections.abc import Iterable
from typing import Final

from tallystick.services.personal_data.identifiers import USER
from tallystick.services.personal_data.vault import PersonId, Vault

ERASED_AUTHOR: Final = "(erased)"
SUBJECT_MAX: Final = 160
"""Maximum length of a stored token subject, in characters."""
PREFIX: Final = "person:"
_PSEUDONYM: Final = re.compile(rf"([a-z]+:)?{PREFIX}([0-9a-f]{{32}})")
_PRINCIPAL: Final = re.compile(r"([a-z]{1,16}:)?(.*)", re.DOTALL)


def format_pseudonym(person: PersonId) -> str:
    """Return the text that represents a user in the store."""
    return PREFIX + person.hex()


def pseudonymize_subject(vault: Vault, subject: str) -> str:
    return format_pseudonym(
        vault.get_or_create_person(USER + subject.replace("\0", "")[:SUBJECT_MAX])
    )


def conceal_principal(vault: Vault, name: str) -> str:
    """Replace the user name in an authenticated caller's name, such as `anna` in `token:anna`, with
    a pseudonym.
    """
    kind, subject = _PRINCIPAL.findall(name)[0]
    return str(kind) + pseudonymize_subject(vault, subject)


def is_pseudonym(author: str) -> bool:
    """Return whether a stored author is a pseudonym. Earlier releases stored plain names."""
    return _PSEUDONYM.fullmatch(author) is not None


def resolve_pseudonyms(vault: Vault | None, stored: Iterable[str]) -> dict[str, str]:
    """Map each stored author pseudonym to the user name to display. If no vault of encryption keys
    is given, the pseudonyms are returned unchanged.
    """
    names = {author: author for author in stored}
    matches = [match for author in names if (match := _PSEUDONYM.fullmatch(author))]
    if vault is not None and matches:
        users = vault.get_user_names({PersonId(bytes.fromhex(match[2])) for match in matches})
        for match in matches:
            subject = users.get(bytes.fromhex(match[2]))
            names[match[0]] = ERASED_AUTHOR if subject is None else (match[1] or "") + subject
    return names
