"""Separates the personal data of two people who were recorded as one because of an incorrect payee
directory entry.

Every step is idempotent and the group is split last, so the next run completes an interrupted
separation. The `personal_data` package decides which identifiers belong to whom.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from sqlalchemy import Connection, select

from tallystick.common.errors import OperationalError
from tallystick.services.database.read_snapshot import Books
from tallystick.services.personal_data import payee_directory, person_keys
from tallystick.services.personal_data.corrections import (
    PersonIdentity,
    find_entry_identifiers,
    find_owner_identifier,
    partition_identifiers,
)
from tallystick.services.personal_data.identifiers import NAME, name_identifier
from tallystick.services.personal_data.payee_directory import PAYEES, Entry
from tallystick.services.personal_data.record_kinds import DataSubject, RecordKind, Separation
from tallystick.services.personal_data.tables import find_linked_records
from tallystick.services.personal_data.vault import PersonId, Vault

CORRECTION_MS_MAX: Final = 24 * 60 * 60 * 1000
"""An entry with the same name, added within this time after another is removed, is its
correction.
"""


async def separate_corrected_people(
    books: Books, kinds: Sequence[RecordKind], person: PersonId
) -> bool:
    """Separate people who were wrongly recorded as one person, if corrections to the payee
    directory show that they differ. Return whether anything changed.
    """
    subject, entries = await _load_subject_and_entries(books, person)
    distinct_names = {name_identifier(entry.payee.name) for entry in entries}
    if len(distinct_names) <= 1:
        return False
    identities = partition_identifiers(subject.identifiers, entries)
    identifier_by_entry = await books.database.write_durably(
        _assign_entries_to_people, books.keys, subject, entries, identities
    )
    if len(identities) == 1 and set(identifier_by_entry.values()) <= set(subject.identifiers):
        return False
    await _split_person(books, kinds, subject, identities, identifier_by_entry)
    return True


async def separate_person(
    books: Books, kinds: Sequence[RecordKind], person: PersonId, moved_identifiers: Collection[str]
) -> None:
    """Move some of a person's identifiers, such as accounts or IBANs, to a new and separate person.

    `moved_identifiers` lists the identifiers to move.

    Raises:
        OperationalError: No identifier would remain, or an active entry links the two people.
    """
    subject, entries = await _load_subject_and_entries(books, person)
    movable_identifiers = {
        identifier for identifier in subject.identifiers if not identifier.startswith(NAME)
    }
    remaining_identifiers = movable_identifiers - set(moved_identifiers)
    if not remaining_identifiers:
        raise OperationalError(
            "cannot split this person's record in two: you listed all of their identifiers "
            "(IBANs and accounts), and at least one must stay with the original record"
        )
    parts = [PersonIdentity(remaining_identifiers), PersonIdentity(set(moved_identifiers))]
    active_entries = [entry for entry in entries if entry.ended_ms is None]
    for entry in active_entries:
        matching_parts = [part for part in parts if find_entry_identifiers(entry, part.identifiers)]
        if len(matching_parts) > 1:
            raise OperationalError(
                "cannot split this person's record in two: the payee directory entry for "
                f"{entry.payee.name} still links identifiers from both parts; replace or "
                "remove that entry first (`tallystick payees`)"
            )
        for part in matching_parts:
            part.names.add(name_identifier(entry.payee.name))
    identifier_by_entry = await books.database.write_durably(
        _assign_entries_to_people, books.keys, subject, entries, parts
    )
    await _split_person(books, kinds, subject, parts, identifier_by_entry)


async def _load_subject_and_entries(
    books: Books, person: PersonId
) -> tuple[DataSubject, list[Entry]]:
    subject = DataSubject(*await asyncio.to_thread(books.keys.get_ids_and_identifiers, person))

    def read_entries(connection: Connection) -> list[Entry]:
        return payee_directory.fetch_entries(
            connection,
            books.keys,
            find_linked_records(connection, payee_directory.KIND, subject.ids),
        )

    # A write transaction reads from the primary. A replica may lag.
    entries = await books.database.write_durably(read_entries)
    return subject, entries


def _assign_entries_to_people(
    connection: Connection,
    vault: Vault,
    subject: DataSubject,
    entries: Sequence[Entry],
    parts: Sequence[PersonIdentity],
) -> dict[Entry, str]:
    """Map each directory entry to an identifier of its person after the separation."""
    identifier_by_entry = {}
    for entry in entries:
        entry_identifiers = find_entry_identifiers(entry, subject.identifiers)
        if entry_identifiers and not entry.payee.customer_number:  # it stays with its customer
            identifier_by_entry[entry] = (
                find_owner_identifier(entry, parts)
                or _find_corrected_identifier(connection, vault, entry)
                or entry_identifiers[0]
            )
    return identifier_by_entry


def _find_corrected_identifier(connection: Connection, vault: Vault, entry: Entry) -> str | None:
    """Return the payee's main identifier if exactly one entry was added to correct this one."""
    if entry.ended_ms is None:
        return None
    bank = connection.execute(select(PAYEES.c.owner).where(PAYEES.c.id == entry.id)).scalar_one()
    name = name_identifier(entry.payee.name)
    entries_by_name = payee_directory.find_entries(connection, vault, bank, [name], ended=True)
    corrections = [
        candidate
        for candidate in entries_by_name.get(name, ())
        if candidate != entry and 0 <= candidate.added_ms - entry.ended_ms <= CORRECTION_MS_MAX
    ]
    if len(corrections) != 1:
        return None
    correction = corrections[0]
    # A payee who is paid at a bank's root account is not identified by that account.
    owner = connection.scalars(select(PAYEES.c.person).where(PAYEES.c.id == correction.id)).one()
    _, owner_identifiers = vault.get_ids_and_identifiers(owner)
    identifiers = find_entry_identifiers(correction, owner_identifiers)
    return identifiers[0] if identifiers else name


async def _split_person(
    books: Books,
    kinds: Sequence[RecordKind],
    subject: DataSubject,
    parts: Sequence[PersonIdentity],
    identifier_by_entry: Mapping[Entry, str],
) -> None:
    """Give each part of a person its own keys, and move the names and records to their owners."""
    vault = books.keys
    cipher = vault.cipher_for_identifiers

    def split_keys(key_db: Connection) -> tuple[Separation, list[set[bytes]]]:
        owners = person_keys.split_shared_keys(key_db, cipher, subject.ids[0])
        ids = person_keys.fetch_person_ids(key_db, subject.ids[0])
        moved_groups = [
            {owners[identifier] for identifier in part.identifiers} for part in parts[1:]
        ]
        separation = Separation(
            frozenset(map(PersonId, ids)),
            {identifier: PersonId(id_) for identifier, id_ in owners.items()},
        )
        return separation, [set(ids).difference(*moved_groups), *moved_groups]

    separation, groups = await asyncio.to_thread(vault.keys.write, split_keys)
    person_ids = await asyncio.to_thread(
        vault.get_or_create_persons, [[identifier] for identifier in identifier_by_entry.values()]
    )
    owner_by_entry = dict(zip(identifier_by_entry, person_ids, strict=True))
    names: set[tuple[bytes, str]] = {
        (person, name_identifier(entry.payee.name)) for entry, person in owner_by_entry.items()
    }

    def move_names(key_db: Connection) -> None:
        for ids in groups:
            own_names = {name for id_, name in names if id_ in ids}
            foreign_names = {name for _, name in names} - own_names
            person_keys.remove_names(
                key_db, cipher, ((id_, name) for id_ in ids for name in foreign_names)
            )
        person_keys.add_names(key_db, cipher, names)

    def move_records(connection: Connection) -> None:
        for entry, person in owner_by_entry.items():
            payee_directory.reassign_entry(connection, vault, entry, person)
        for kind in kinds:
            if kind.reassign is not None:
                kind.reassign(connection, vault, separation)

    await asyncio.to_thread(vault.keys.write, move_names)
    await books.database.write_durably(move_records)
    await asyncio.to_thread(
        vault.keys.write, lambda key_db: person_keys.regroup_people(key_db, groups)
    )
