"""Reassigns stored messages to the right people when what was recorded as one person turns out to
be several.

Since format 2 of the key database, a message is encrypted under the key of the IBAN or account
number that it names, so nothing changes. Older messages may be under the other person's key.
"""

import re
from collections.abc import Hashable, Mapping, Sequence
from typing import Final, TypeVar

from tallystick.services.personal_data.identifiers import (
    NUMBER_MARK,
    iban_identifier,
    normalize_account_number,
)
from tallystick.services.personal_data.record_kinds import Separation
from tallystick.services.personal_data.vault import PersonId

K = TypeVar("K", bound=Hashable)

_IBAN: Final = re.compile(r"<IBAN>([^<]*)<")
_NUMBER: Final = re.compile(r"Acct><Id><Othr><Id>([^<]*)<")
_UETR: Final = re.compile(r"UETR>([0-9a-f-]{36})<")


def find_new_subjects(
    separation: Separation, messages: Mapping[K, tuple[Sequence[PersonId], bytes]]
) -> dict[K, tuple[PersonId, ...]]:
    """After one person's record is split into several people, return whom each affected message now
    belongs to.

    `messages` has the current data subjects and the canonical XML of each. A message that names
    none of these people's accounts, such as a recall, follows the payment with the same UETR.
    """
    texts = {key: document.decode() for key, (_, document) in messages.items()}
    named_subjects = {key: _find_named_subjects(separation, text) for key, text in texts.items()}
    by_uetr: dict[str, set[PersonId]] = {}
    for key, text in texts.items():
        for uetr in _UETR.findall(text):
            by_uetr.setdefault(uetr, set()).update(named_subjects[key])
    changed = {}
    for key, (people, _) in messages.items():
        owners = named_subjects[key].union(*(by_uetr[uetr] for uetr in _UETR.findall(texts[key])))
        if owners and owners != separation.ids.intersection(people):
            changed[key] = (*sorted(owners), *(id_ for id_ in people if id_ not in separation.ids))
    return changed


def _find_named_subjects(separation: Separation, text: str) -> set[PersonId]:
    ibans = set(map(iban_identifier, _IBAN.findall(text)))
    numbers = set(map(normalize_account_number, _NUMBER.findall(text)))
    return {
        owner
        for mark, owner in separation.owners.items()
        if mark in ibans or (mark.startswith(NUMBER_MARK) and mark.rpartition("/")[2] in numbers)
    }
