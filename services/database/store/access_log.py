"""Appends to the access log, which records sign-ins, views of personal data and decisions.

Each institution has its own hash chain, so it can verify its log without reading any other.
`compliance.cases.access_log_queries` reads and verifies the chains.
"""

from dataclasses import astuple, dataclass, replace
from enum import StrEnum
from hashlib import sha256
from typing import Any, Final

import msgspec
from sqlalchemy import Connection, Row, insert, select, update
from sqlalchemy.dialects import postgresql, sqlite

from tallystick.services.database.tables.cases import ACCESS_LOG, HEADS, SUBJECT_MAX

FIRST_HASH: Final = bytes(32)
"""The hash that precedes the first entry of a chain."""
OPERATOR_AUTHOR: Final = "operator"
"""The author of an entry that a command wrote with direct access to the database."""


class AccessAction(StrEnum):
    """What a user did."""

    SIGN_IN = "sign_in"
    VIEW = "view"
    EXPORT = "export"
    CHANGE = "change"
    """Opened a case, or changed its owner, deadline or notes."""
    DECISION = "decision"
    ERASURE = "erasure"
    REFUSED = "refused"
    """Tried to open what they may not see, or to make a decision that was refused."""


@dataclass(frozen=True, slots=True)
class Access:
    """The content of one log entry."""

    institution: int
    time_ms: int
    author: str
    """The user's pseudonym, or `OPERATOR_AUTHOR`."""
    action: str
    subject: str
    """What was accessed, such as a path or a case number. It must not contain a name."""
    digest: bytes = b""


def lock_access_log_head(connection: Connection, institution: int) -> Row[Any]:
    """Lock an institution's row of `HEADS` until the transaction ends, and return it."""
    dialect = postgresql if connection.dialect.name == "postgresql" else sqlite
    initial_values = {"cases": 0, "entries": 0, "hash": FIRST_HASH, "model_position": -1}
    connection.execute(
        dialect.insert(HEADS)
        .values(institution=institution, **initial_values)
        .on_conflict_do_nothing()
    )
    query = select(HEADS).where(HEADS.c.institution == institution)
    return connection.execute(query.with_for_update()).one()


def update_head(connection: Connection, institution: int, **values: int | bytes) -> None:
    """Set columns of an institution's row of `HEADS`, which the caller has locked."""
    connection.execute(update(HEADS).filter_by(institution=institution).values(values))


def rewind_model_position(connection: Connection, position: int) -> None:
    """Have cases opened for the fraud alerts from `position` on, even if it has been passed."""
    passed = update(HEADS).where(HEADS.c.model_position >= position)
    connection.execute(passed.values(model_position=position - 1))


def append_access_log_entry(connection: Connection, access: Access) -> int:
    """Append an entry to its institution's log, and return the entry's number."""
    subject = "".join(
        character for character in access.subject[:SUBJECT_MAX] if character.isprintable()
    )
    entry = replace(access, action=str(access.action), subject=subject)
    head = lock_access_log_head(connection, entry.institution)
    number: int = head.entries + 1
    new_hash = entry_hash(head.hash, number, entry)
    connection.execute(
        insert(ACCESS_LOG),
        {
            "institution": entry.institution,
            "number": number,
            "time_ms": entry.time_ms,
            "author": entry.author,
            "action": entry.action,
            "subject": entry.subject,
            "digest": entry.digest,
            "hash": new_hash,
        },
    )
    update_head(connection, entry.institution, entries=number, hash=new_hash)
    return number


def entry_hash(previous: bytes, number: int, entry: Access) -> bytes:
    """Return the hash of a log entry, which covers all earlier entries through `previous`."""
    return sha256(previous + msgspec.json.encode((number, *astuple(entry)))).digest()
