"""Tells the entries that a publisher has removed from those that it has corrected."""

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple, TypeAlias

from tallystick.services.compliance.screening.policy import Mark

_Content: TypeAlias = frozenset[tuple[str, str]]
"""The marks of one entry, without its id."""


class ListDifferences(NamedTuple):
    """One line for each entry."""

    removals: list[str]
    corrections: list[str]


def describe_differences(listed: frozenset[Mark], removed: Iterable[Mark]) -> ListDifferences:
    """Describe what a removal does to a list that already has the new file's marks."""
    removed = set(removed)
    remaining = _group_by_entry(listed - removed)
    ids_by_content = {content: entry_id for entry_id, content in remaining.items()}
    removals, corrections = [], []
    for entry_id, content in sorted(_group_by_entry(removed).items()):
        label = f"{_join_texts(content)} ({entry_id})"
        if (kept := remaining.get(entry_id)) is not None:
            correction = f"{label} is now listed as {_join_texts(kept)}"
            if _collect_detail_hashes(content) != _collect_detail_hashes(kept):
                correction += ", with another type, date of birth or country"
            corrections.append(correction)
        elif content in ids_by_content:
            corrections.append(f"{label} now has the id {ids_by_content[content]}")
        else:
            removals.append(label)
    return ListDifferences(removals, corrections)


def _group_by_entry(marks: Iterable[Mark]) -> dict[str, _Content]:
    groups = defaultdict(set)
    for entry_id, text, details in marks:
        groups[entry_id].add((text, details))
    return {entry_id: frozenset(group) for entry_id, group in groups.items()}


def _join_texts(content: _Content) -> str:
    return " / ".join(sorted({text for text, _ in content}))


def _collect_detail_hashes(content: _Content) -> set[str]:
    return {details[1:] for _, details in content}  # the first digit is the kind of text
