"""Finds the officers to whom a case can be assigned.

The identity provider knows who is an officer, and the books service only sees their tokens. The
access log shows who has worked on cases, and the signed log names the reviewers.
"""

import re
from typing import Final

from sqlalchemy import ColumnElement, exists, or_, select

from tallystick.services.compliance.screening.signed_log import read_policy
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.access_log import AccessAction
from tallystick.services.database.tables.cases import ACCESS_LOG, CASES, HEADS
from tallystick.services.database.visibility import Officer
from tallystick.services.personal_data.authors import ERASED_AUTHOR, resolve_pseudonyms

ENTRIES_MAX: Final = 10_000
"""Number of the newest access log entries that are searched for officers."""
HAS_KNOWN_OWNER: Final[ColumnElement[bool]] = exists().where(
    ACCESS_LOG.c.author == CASES.c.owner, ACCESS_LOG.c.institution + 0 == CASES.c.bank
)
"""Selects the cases whose owner has used the service. Any other case is in everyone's work."""


def list_officers(snapshot: ReadSnapshot, officer: Officer) -> list[str]:
    """Return the user names of the officer, of their recent colleagues, and of the reviewers."""
    connection, log = snapshot.connection, ACCESS_LOG.c
    length = connection.scalar(select(HEADS.c.entries).filter_by(institution=officer.bank)) or 0
    query = select(log.author).filter_by(institution=officer.bank, action=AccessAction.VIEW.value)
    is_for_officers = or_(*(log.subject.startswith(path) for path in ("/cases", "/hits")))
    authors = connection.scalars(
        query.where(log.number > length - ENTRIES_MAX, is_for_officers).distinct()
    )
    names = {officer.name, *resolve_pseudonyms(snapshot.vault, authors).values()} - {ERASED_AUTHOR}
    issuer = "".join(officer.name.rpartition("/")[:2])
    names.update(
        [
            issuer + reviewer
            for reviewer in read_policy(connection, officer.bank).reviewers
            if not any(is_reviewer(name, reviewer) for name in names)
        ]
    )
    return sorted(names, key=str.casefold)


def is_reviewer(user: str, reviewer: str) -> bool:
    """Return whether a user name, such as `bank-a/olga.berg@bank.example`, is a reviewer's name."""
    spellings = user.rpartition("/")[2].partition("@")[0], reviewer.partition("@")[0]
    return len({tuple(re.findall(r"[^\W_]+", name.casefold())) for name in spellings}) == 1
