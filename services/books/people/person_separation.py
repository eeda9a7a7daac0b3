"""Separates the personal data of two people who were recorded as one because of an incorrect payee
directory entry.

Every step is idempotent and the group is split last, so the next run completes an interrupted
separation. The `personal_data` package decides which identifiers belong to whom.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from sqlalchemy import Connection, select

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database.read_snapshot import Books
from tallystick.services.personal_data import payee_directory, person_keys
from tallystick.services.personal_data.corrections import (
    PersonIdentity,
    find_entry_marks,
    find_owning_mark,
    partition_identifiers,
)
from tallystick.services.personal_data.identifiers import NAME, name_mark
from tallystick.services.personal_data.payee_directory import PAYEES, Entry
from tallystick.services.personal_data.record_kinds import DataSubject, RecordKind, Separation
from tallystick.services.personal_data.tables import find_linked_records
from tallystick.services.personal_data.vault import PersonId, Vault

CORRECTION_MS_MAX: Final = 24 * 60 * 60 * 1000
"""An entry with the same name, added within this time after another is removed, is its
correction.
"""


async def apply_corrections(books: Books, kinds: Sequence[RecordKind], person: PersonId) -> bool:
    """Separate people who were wrongly recorded as one person, if corrections to the payee
    directory show that they differ. Return whether anything changed.
    """
    subject, entries = await _load_subject_and_entries(books, person)
    if len({name_mark(entry.payee.name) for entry in entries}) <= 1:
        return False
    parts = partition_identifiers(subject.identifiers, entries)
    owner_marks = await books.database.write_durably(
        _assign_entries, books.keys, subject, entries, parts
    )
    if len(parts) == 1 and set(owner_marks.values()) <= set(subject.identifiers):
        return False
    await _split_person(books, kinds, subject, parts, owner_marks)
    return True


async def separate_person(
    books: Books, kinds: Sequence[RecordKind], person: PersonId, moved_marks: Collection[str]
) -> None:
    """Move some of a person's identifiers, such as accounts or IBANs, to a new and separate person.

    `moved_marks` lists the identifiers to move.

    Raises:
        OperationalError: No identifier would remain, or an active entry links the two people.
    """
    subject, entries = await _load_subject_and_entries(books, person)
    remaining_marks = {mark for mark in subject.identifiers if not mark.startswith(NAME)} - set(
        moved_marks
    )
    if not remaining_marks:
        raise OperationalError(
            "cannot split this person's record in two: you listed all of their identifiers "
            "(IBANs and accounts), and at least one must stay with the original record"
        )
    parts = [PersonIdentity(remaining_marks), PersonIdentity(set(moved_marks))]
    for entry in (candidate for candidate in entries if candidate.ended_ms is None):
        matching_parts = [part for part in parts if find_entry_marks(entry, part.identifiers)]
        if len(matching_parts) > 1:
            raise OperationalError(
                "cannot split this person's record in two: the payee directory entry for "
                f"{entry.payee.name} still links identifiers from both parts; replace or "
                "remove that entry first (`tallystick payees`)"
            )
        for part in matching_parts:
            part.names.add(name_mark(entry.payee.name))
    owner_marks = await books.database.write_durably(
        _assign_entries, books.keys, subject, entries, parts
    )
    await _split_person(books, kinds, subject, parts, owner_marks)


async def _load_subject_and_entries(
    books: Books, person: PersonId
) -> tuple[DataSubject, list[Entry]]:
    subject = DataSubject(*await asyncio.to_thread(books.keys.same, person))

    def read_entries(connection: Connection) -> list[Entry]:
        return payee_directory.fetch_entries(
            connection,
            books.keys,
            find_linked_records(connection, payee_directory.KIND, subject.ids),
        )

    return subject, await books.database.write_durably(
        read_entries
    )  # not from a replica, which may lag


def _assign_entries(
    connection: Connection,
    vault: Vault,
    subject: DataSubject,
    entries: Sequence[Entry],
    parts: Sequence[PersonIdentity],
) -> dict[Entry, str]:
    """Decide which person each payee directory entry belongs to after a separation. Map each entry
    to one of that person's identifiers.
    """
    return {
        entry: find_owning_mark(entry, parts)
        or _find_corrected_mark(connection, vault, entry)
        or entry_marks[0]
        for entry in entries
        if (entry_marks := find_entry_marks(entry, subject.identifiers))
    }


def _find_corrected_mark(connection: Connection, vault: Vault, entry: Entry) -> str | None:
    """Find the payee directory entry that was added to correct this one, and return the main
    identifier of its payee.

    Return None unless there is exactly one such entry.
    """
    if entry.ended_ms is None:
        return None
    bank = connection.execute(select(PAYEES.c.owner).where(PAYEES.c.id == entry.id)).scalar_one()
    name = name_mark(entry.payee.name)
    corrections = [
        candidate
        for candidate in payee_directory.find_entries(
            connection, vault, bank, [name], ended=True
        ).get(name, ())
        if candidate != entry and 0 <= candidate.added_ms - entry.ended_ms <= CORRECTION_MS_MAX
    ]
    if len(corrections) != 1:
        return None
    # A payee who is paid at a bank's root account is not identified by that account.
    owner = connection.scalars(
        select(PAYEES.c.person).where(PAYEES.c.id == corrections[0].id)
    ).one()
    return next(iter(find_entry_marks(corrections[0], vault.same(owner)[1])), name)


async def _split_person(
    books: Books,
    kinds: Sequence[RecordKind],
    subject: DataSubject,
    parts: Sequence[PersonIdentity],
    owner_marks: Mapping[Entry, str],
) -> None:
    vault = books.keys
    cipher = vault.mark_cipher

    def split_keys(keys: Connection) -> tuple[Separation, list[set[bytes]]]:
        owners = person_keys.split_shared_keys(keys, cipher, subject.ids[0])
        ids = person_keys.fetch_person_ids(keys, subject.ids[0])
        moved_groups = [{owners[mark] for mark in part.identifiers} for part in parts[1:]]
        separation = Separation(
            frozenset(map(PersonId, ids)), {mark: PersonId(id_) for mark, id_ in owners.items()}
        )
        return separation, [set(ids).difference(*moved_groups), *moved_groups]

    separation, groups = await asyncio.to_thread(vault.keys.write, split_keys)
    person_ids = await asyncio.to_thread(
        vault.get_or_create_persons, [[mark] for mark in owner_marks.values()]
    )
    owner_by_entry = dict(zip(owner_marks, person_ids, strict=True))
    names: set[tuple[bytes, str]] = {
        (person, name_mark(entry.payee.name)) for entry, person in owner_by_entry.items()
    }

    def move_names(keys: Connection) -> None:
        for ids in groups:
            foreign_names = {name for _, name in names} - {
                name for id_, name in names if id_ in ids
            }
            person_keys.remove_names(
                keys, cipher, ((id_, name) for id_ in ids for name in foreign_names)
            )
        person_keys.add_names(keys, cipher, names)

    def move_records(connection: Connection) -> None:
        for entry, person in owner_by_entry.items():
            payee_directory.reassign_entry(connection, vault, entry, person)
        for kind in kinds:
            if kind.reassign is not None:
                kind.reassign(connection, vault, separation)

    await asyncio.to_thread(vault.keys.write, move_names)
    await books.database.write_durably(move_records)
    await asyncio.to_thread(vault.keys.write, lambda keys: person_keys.regroup_people(keys, groups))
