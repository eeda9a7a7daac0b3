"""Uses the payee directory to detect when identifiers that were attributed to one person in fact
belong to several people.

A current entry always joins its identifiers. An ended entry joins only those identifiers that no
other entry attributes to a different name. So a customer keeps a former account or IBAN, and an
entry made with another payee's account stops joining the two once it is corrected or removed.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from tallystick.services.personal_data.identifiers import NAME, name_mark
from tallystick.services.personal_data.payee_directory import Entry
from tallystick.services.personal_data.person_keys import unique_marks


@dataclass(eq=False, slots=True)
class Part:
    """The unique identifiers and the names that the directory attributes to one person."""

    marks: set[str]
    names: set[str] = field(default_factory=set)


def partition(marks: Collection[str], entries: Sequence[Entry]) -> list[Part]:
    """Split the identifiers (such as IBANs and accounts) that were attributed to one person into
    one set per actual person, according to the payee directory.

    The first part is that of the oldest entry. It also gets the identifiers that no entry names.
    """
    entries = sorted((each for each in entries if marks_in(each, marks)), key=lambda each: each.id)
    part_of = {mark: Part({mark}) for entry in entries for mark in marks_in(entry, marks)}
    aliases = _aliases(marks, entries)
    for entry in sorted(entries, key=_precedence):
        name = name_mark(entry.payee.name)
        parts = [part_of[mark] for mark in marks_in(entry, marks)]
        if entry.ended_ms is not None:
            parts = [part for part in parts if not part.names or part.names & aliases[name]]
        joined = Part({mark for part in parts for mark in part.marks})
        joined.names.update(*(part.names for part in parts))
        if entry.ended_ms is None or not joined.names:
            joined.names.add(name)
        part_of |= dict.fromkeys(joined.marks, joined)
    found = list(dict.fromkeys(part_of.values())) or [Part(set())]
    found[0].marks |= {mark for mark in marks if mark not in part_of and not mark.startswith(NAME)}
    return found


def marks_in(entry: Entry, marks: Collection[str]) -> list[str]:
    """Return a payee entry's unique identifiers, such as its IBAN, that are also in the given set.
    The primary identifier comes first.
    """
    own = unique_marks(entry.payee.marks)
    return [mark for mark in own if mark in marks]


def home_of(entry: Entry, parts: Sequence[Part]) -> str | None:
    """Find which person a payee entry belongs to. Return the entry's first identifier that is owned
    by a person with the same name, or None.
    """
    name = name_mark(entry.payee.name)
    own = {mark for part in parts if name in part.names for mark in part.marks}
    return next(iter(marks_in(entry, own)), None)


def _aliases(marks: Collection[str], entries: Sequence[Entry]) -> dict[str, set[str]]:
    """Map each payee name to all names of the same person. Entries with the same IBAN and account
    but different names are treated as one person who was renamed.
    """
    aliases = {name: {name} for name in (name_mark(each.payee.name) for each in entries)}
    first_name: dict[tuple[str, ...], str] = {}
    for entry in entries:
        own, name = tuple(marks_in(entry, marks)), name_mark(entry.payee.name)
        if len(own) > 1:
            same = aliases[name] | aliases[first_name.setdefault(own, name)]
            aliases |= dict.fromkeys(same, same)
    return aliases


def _precedence(entry: Entry) -> tuple[bool, int]:
    """Return the sort key of a payee entry: current entries first, then removed or replaced ones,
    longest-lived first.
    """
    return (False, 0) if entry.ended_ms is None else (True, entry.added_ms - entry.ended_ms)
