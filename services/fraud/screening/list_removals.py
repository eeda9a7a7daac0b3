"""Keeps a list's entries in force until their removal is signed or fits the signed allowance."""

from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256

import msgspec
from sqlalchemy import Connection

from tallystick.common.errors import OperationalError
from tallystick.services.compliance.screening import signed_log
from tallystick.services.compliance.screening.lists import ListVersion, load_list_content
from tallystick.services.compliance.screening.policy import Delisting, Listing, Mark, get_subject
from tallystick.services.fraud.screening.entries import ListEntry, decode_entries


def collect_marks(entries: Iterable[ListEntry]) -> set[Mark]:
    """Return what makes these entries match. A new alias only adds a mark, but a new date of birth
    or country replaces them all, because it can rule out a match.
    """
    marks: set[Mark] = set()
    for entry in entries:
        details = [*map(sorted, (entry.birth_dates, entry.countries, entry.nationalities))]
        kind = entry.kind, entry.may_be_person, entry.has_unrated_aliases
        digest = sha256(msgspec.msgpack.encode((kind, details))).hexdigest()[:24]
        groups = (entry.name,), entry.aliases, entry.weak_aliases, entry.identifiers
        for index, texts in enumerate((*groups, [item.number for item in entry.documents])):
            marks.update((entry.id, text, f"{index}{digest}") for text in texts)
    return marks


def read_entries(connection: Connection, version: ListVersion | None) -> tuple[ListEntry, ...]:
    """Return a stored list's entries, or none if it is missing or corrupt."""
    if version is not None and (content := load_list_content(connection, version)):
        with suppress(OperationalError):
            return decode_entries(version.name, content, version.digest)
    return ()


def read_retained_entries(connection: Connection, version: ListVersion) -> tuple[ListEntry, ...]:
    """Return the entries that the latest file lacked, whether their removal waits or is signed."""
    policy = signed_log.read_policy(connection, version.bank)
    if not policy.settings.four_eyes or version.name not in policy.lists:
        return ()
    published = policy.lists[version.name]
    for proposal in signed_log.list_proposals(connection, version.bank):
        if isinstance(change := proposal.change, Delisting) and change.name == version.name:
            published = published.difference(change.marks or ())
    entries = read_entries(connection, version)
    return tuple(entry for entry in entries if not collect_marks([entry]) <= published)


def log_import(
    connection: Connection,
    bank: int,
    name: str,
    entries: Iterable[ListEntry],
    current: ListVersion | None,
) -> tuple[ListEntry, ...]:
    """Log what an import changes, and return the current entries that must stay in force."""
    policy = signed_log.lock_policy(connection, bank)
    if not policy.settings.four_eyes:
        return ()
    marks, required = collect_marks(entries), policy.lists.get(name, frozenset())
    if added := marks - required:
        signed_log.append_entry(connection, bank, Listing(name, sorted(added)))
    removed = required - marks
    removal = Delisting(name, sorted(removed))
    if not removed:
        signed_log.withdraw_proposal(connection, bank, get_subject(removal))
    elif not signed_log.request_change(connection, bank, removal):
        old_entries = read_entries(connection, current)
        return tuple(entry for entry in old_entries if removed & collect_marks([entry]))
    return ()


def describe_proposals(connection: Connection, bank: int) -> list[str]:
    """Return a message for the operator about each change that waits for signatures."""
    return [
        f"Not in force yet: {proposal.statement.rpartition(' Reference: ')[0]} Have two reviewers "
        f"run `tallystick hits approve {proposal.id}`, then repeat the command that proposed it."
        for proposal in signed_log.list_proposals(connection, bank)
    ]
