"""Finds the person whom a data subject request names, and loads or separates their data."""

from collections.abc import Sequence

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.people.certified_erasure import log_access
from tallystick.services.books.people.erasure import SubjectData, load_subject_data
from tallystick.services.books.people.person_scope import NameChoice, find_people
from tallystick.services.books.people.person_separation import (
    separate_corrected_people,
    separate_person,
)
from tallystick.services.database.read_snapshot import Books
from tallystick.services.personal_data.identifiers import NAME, identifiers_for_query
from tallystick.services.personal_data.record_kinds import RecordKind
from tallystick.services.personal_data.vault import PersonId


class NoUniquePerson(Exception):
    """A search text matches nobody or several people. `matches` has each one's identifiers."""

    def __init__(self, text: str, matches: Sequence[Sequence[str]]) -> None:
        super().__init__(f"{len(matches)} people match")
        self.text = text
        self.matches = matches


async def find_person(
    books: Books, kinds: Sequence[RecordKind], text: str, *, as_account: bool = False
) -> PersonId:
    """Return the one person who matches a search text, or raise `NoUniquePerson`.

    People who were merged by mistake are first separated according to the payee directory.
    With `as_account`, an account does not stand for its holder.
    """
    for person_id in books.keys.search_persons(text):
        await separate_corrected_people(books, kinds, person_id)
    matches = books.keys.search_persons(text)
    if not (as_account and len(matches) == 1):
        matches = await books.database.read(find_people, books.keys, text)
    if len(matches) != 1:
        identifiers_per_person = [
            books.keys.get_ids_and_identifiers(person_id)[1] for person_id in matches
        ]
        raise NoUniquePerson(text, identifiers_per_person)
    return matches[0]


async def load_person(
    books: Books, kinds: Sequence[RecordKind], text: str, choice: NameChoice, action: str
) -> SubjectData:
    """Log the access to a person's data, and return that data."""
    person = await find_person(books, kinds, text)
    await log_access(books, action, books.keys.get_ids_and_identifiers(person)[0][0])
    return await load_subject_data(books, kinds, person, choice)


async def separate_identifiers(
    books: Books, kinds: Sequence[RecordKind], identifiers: Sequence[str]
) -> tuple[list[str], list[str]]:
    """Move these identifiers to a new person. Return those that remain, and those that moved."""
    person_ids = {
        await find_person(books, kinds, identifier, as_account=True) for identifier in identifiers
    }
    linked_person_ids, all_identifiers = books.keys.get_ids_and_identifiers(min(person_ids))
    unique_identifiers = {text for text in all_identifiers if not text.startswith(NAME)}
    matches_per_argument = [
        unique_identifiers.intersection(identifiers_for_query(identifier))
        for identifier in identifiers
    ]
    if not all(matches_per_argument):
        raise Refused(
            RejectReason.BAD_FIELD,
            "specify IBANs, ledger accounts or BIC/numbers of one person; names cannot be used",
        )
    await separate_person(books, kinds, linked_person_ids[0], set().union(*matches_per_argument))
    remaining_identifier = min(unique_identifiers.difference(*matches_per_argument))
    separated_identifier = min(matches_per_argument[0])
    remaining_identifiers = _list_linked_identifiers(books, remaining_identifier)
    separated_identifiers = _list_linked_identifiers(books, separated_identifier)
    return remaining_identifiers, separated_identifiers


def _list_linked_identifiers(books: Books, identifier: str) -> list[str]:
    _, identifiers = books.keys.get_ids_and_identifiers(books.keys.get_or_create_person(identifier))
    return list(identifiers)
