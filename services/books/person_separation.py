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
from tallystick.services.books.read_snapshot import Books
from tallystick.services.personal_data import payee_directory, person_keys
from tallystick.services.personal_data.corrections import Part, home_of, marks_in, partition
from tallystick.services.personal_data.identifiers import NAME, name_mark
from tallystick.services.personal_data.payee_directory import PAYEES, Entry
from tallystick.services.personal_data.record_kinds import DataSubject, Kind, Separation
from tallystick.services.personal_data.tables import linked
from tallystick.services.personal_data.vault import PersonId, Vault

CORRECTION_MS_MAX: Final = 24 * 60 * 60 * 1000
"""An entry with the same name, added within this time after another is removed, is its
correction.
"""


async def apply_corrections(books: Books, kinds: Sequence[Kind], person: PersonId) -> bool:
    """Separate people who were wrongly recorded as one person, if corrections to the payee
    directory show that they differ. Return whether anything changed.
    """
    subject, entries = await _read(books, person)
    if len({name_mark(each.payee.name) for each in entries}) <= 1:
        return False
    parts = partition(subject.marks, entries)
    homes = await books.database.keep(_homes, books.keys, subject, entries, parts)
    if len(parts) == 1 and set(homes.values()) <= set(subject.marks):
        return False
    await _split(books, kinds, subject, parts, homes)
    return True


async def separate(
    books: Books, kinds: Sequence[Kind], person: PersonId, leaving: Collection[str]
) -> None:
    """Move some of a person's identifiers, such as accounts or IBANs, to a new and separate person.

    `leaving` lists the identifiers to move.

    Raises:
        OperationalError: No identifier would remain, or an active entry links the two people.
    """
    subject, entries = await _read(books, person)
    staying = {mark for mark in subject.marks if not mark.startswith(NAME)} - set(leaving)
    if not staying:
        raise OperationalError(
            "cannot split this person's record in two: you listed all of their identifiers "
            "(IBANs and accounts), and at least one must stay with the original record"
        )
    parts = [Part(staying), Part(set(leaving))]
    for entry in (each for each in entries if each.ended_ms is None):
        sides = [part for part in parts if marks_in(entry, part.marks)]
        if len(sides) > 1:
            raise OperationalError(
                "cannot split this person's record in two: the payee directory entry for "
                f"{entry.payee.name} still links identifiers from both parts; replace or "
                "remove that entry first (`tallystick payees`)"
            )
        for part in sides:
            part.names.add(name_mark(entry.payee.name))
    homes = await books.database.keep(_homes, books.keys, subject, entries, parts)
    await _split(books, kinds, subject, parts, homes)


async def _read(books: Books, person: PersonId) -> tuple[DataSubject, list[Entry]]:
    subject = DataSubject(*await asyncio.to_thread(books.keys.same, person))

    def entries(connection: Connection) -> list[Entry]:
        return payee_directory.entries(
            connection, books.keys, linked(connection, payee_directory.KIND, subject.ids)
        )

    return subject, await books.database.keep(entries)  # not from a replica, which may lag


def _homes(
    connection: Connection,
    vault: Vault,
    subject: DataSubject,
    entries: Sequence[Entry],
    parts: Sequence[Part],
) -> dict[Entry, str]:
    """Decide which person each payee directory entry belongs to after a separation. Map each entry
    to one of that person's identifiers.
    """
    return {
        entry: home_of(entry, parts) or _corrected_to(connection, vault, entry) or own[0]
        for entry in entries
        if (own := marks_in(entry, subject.marks))
    }


def _corrected_to(connection: Connection, vault: Vault, entry: Entry) -> str | None:
    """Find the payee directory entry that was added to correct this one, and return the main
    identifier of its payee.

    Return None unless there is exactly one such entry.
    """
    if entry.ended_ms is None:
        return None
    bank = connection.execute(select(PAYEES.c.owner).where(PAYEES.c.id == entry.id)).scalar_one()
    name = name_mark(entry.payee.name)
    later = [
        each
        for each in payee_directory.find(connection, vault, bank, [name], ended=True).get(name, ())
        if each != entry and 0 <= each.added_ms - entry.ended_ms <= CORRECTION_MS_MAX
    ]
    if len(later) != 1:
        return None
    # A payee who is paid at a bank's root account is not identified by that account.
    owner = connection.scalars(select(PAYEES.c.person).where(PAYEES.c.id == later[0].id)).one()
    return next(iter(marks_in(later[0], vault.same(owner)[1])), name)


async def _split(
    books: Books,
    kinds: Sequence[Kind],
    subject: DataSubject,
    parts: Sequence[Part],
    homes: Mapping[Entry, str],
) -> None:
    vault = books.keys
    cipher = vault.mark_cipher

    def split_keys(keys: Connection) -> tuple[Separation, list[set[bytes]]]:
        owners = person_keys.split_shared_keys(keys, cipher, subject.ids[0])
        ids = person_keys.ids_of(keys, subject.ids[0])
        leaving = [{owners[mark] for mark in part.marks} for part in parts[1:]]
        separation = Separation(
            frozenset(map(PersonId, ids)), {mark: PersonId(id_) for mark, id_ in owners.items()}
        )
        return separation, [set(ids).difference(*leaving), *leaving]

    separation, groups = await asyncio.to_thread(vault.keys.write, split_keys)
    found = await asyncio.to_thread(vault.persons, [[mark] for mark in homes.values()])
    owner_of = dict(zip(homes, found, strict=True))
    names: set[tuple[bytes, str]] = {
        (person, name_mark(entry.payee.name)) for entry, person in owner_of.items()
    }

    def move_names(keys: Connection) -> None:
        for ids in groups:
            wrong = {name for _, name in names} - {name for id_, name in names if id_ in ids}
            person_keys.remove_names(keys, cipher, ((id_, name) for id_ in ids for name in wrong))
        person_keys.add_names(keys, cipher, names)

    def move_records(connection: Connection) -> None:
        for entry, person in owner_of.items():
            payee_directory.move(connection, vault, entry, person)
        for kind in kinds:
            if kind.reassign is not None:
                kind.reassign(connection, vault, separation)

    await asyncio.to_thread(vault.keys.write, move_names)
    await books.database.keep(move_records)
    await asyncio.to_thread(vault.keys.write, lambda keys: person_keys.regroup(keys, groups))
