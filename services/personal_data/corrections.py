"""Uses the payee directory to detect when identifiers that were attributed to one person in fact
belong to several people.

A current entry always joins its identifiers. An ended entry joins only those identifiers that no
other entry attributes to a different name. So a customer keeps a former account or IBAN, and an
entry made with another payee's account stops joining the two once it is corrected or removed.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from tallystick.services.personal_data.identifiers import NAME, name_identifier
from tallystick.services.personal_data.payee_directory import Entry
from tallystick.services.personal_data.person_keys import select_unique_identifiers


@dataclass(eq=False, slots=True)
class PersonIdentity:
    """The unique identifiers and the names that the directory attributes to one person."""

    identifiers: set[str]
    names: set[str] = field(default_factory=set)


def partition_identifiers(marks: Collection[str], entries: Sequence[Entry]) -> list[PersonIdentity]:
    """Split the identifiers (such as IBANs and accounts) that were attributed to one person into
    one set per actual person, according to the payee directory.

    The first part is that of the oldest entry. It also gets the identifiers that no entry names.
    """
    entries = sorted(
        (payee_entry for payee_entry in entries if find_entry_identifiers(payee_entry, marks)),
        key=lambda payee_entry: payee_entry.id,
    )
    part_by_mark = {
        identifier: PersonIdentity({identifier})
        for entry in entries
        for identifier in find_entry_identifiers(entry, marks)
    }
    aliases = _group_name_aliases(marks, entries)
    for entry in sorted(entries, key=_entry_sort_key):
        name = name_identifier(entry.payee.name)
        parts = [part_by_mark[identifier] for identifier in find_entry_identifiers(entry, marks)]
        if entry.ended_ms is not None:
            parts = [part for part in parts if not part.names or part.names & aliases[name]]
        joined = PersonIdentity({identifier for part in parts for identifier in part.identifiers})
        joined.names.update(*(part.names for part in parts))
        if entry.ended_ms is None or not joined.names:
            joined.names.add(name)
        part_by_mark |= dict.fromkeys(joined.identifiers, joined)
    identities = list(dict.fromkeys(part_by_mark.values())) or [PersonIdentity(set())]
    identities[0].identifiers |= {
        identifier
        for identifier in marks
        if identifier not in part_by_mark and not identifier.startswith(NAME)
    }
    return identities


def find_entry_identifiers(entry: Entry, marks: Collection[str]) -> list[str]:
    """Return a payee entry's unique identifiers, such as its IBAN, that are also in the given set.
    The primary identifier comes first.
    """
    entry_marks = select_unique_identifiers(entry.payee.identifiers)
    return [identifier for identifier in entry_marks if identifier in marks]


def find_owner_identifier(entry: Entry, parts: Sequence[PersonIdentity]) -> str | None:
    """Find which person a payee entry belongs to. Return the entry's first identifier that is owned
    by a person with the same name, or None.
    """
    name = name_identifier(entry.payee.name)
    owned_marks = {
        identifier for part in parts if name in part.names for identifier in part.identifiers
    }
    return next(iter(find_entry_identifiers(entry, owned_marks)), None)


def _group_name_aliases(marks: Collection[str], entries: Sequence[Entry]) -> dict[str, set[str]]:
    """Map each payee name to all names of the same person. Entries with the same IBAN and account
    but different names are treated as one person who was renamed.
    """
    names = (name_identifier(entry.payee.name) for entry in entries)
    aliases = {name: {name} for name in names}
    first_name: dict[tuple[str, ...], str] = {}
    for entry in entries:
        entry_marks = tuple(find_entry_identifiers(entry, marks))
        name = name_identifier(entry.payee.name)
        if len(entry_marks) > 1:
            merged = aliases[name] | aliases[first_name.setdefault(entry_marks, name)]
            aliases |= dict.fromkeys(merged, merged)
    return aliases


def _entry_sort_key(entry: Entry) -> tuple[bool, int]:
    """Return the sort key of a payee entry: current entries first, then removed or replaced ones,
    longest-lived first.
    """
    return (False, 0) if entry.ended_ms is None else (True, entry.added_ms - entry.ended_ms)
