"""Stores operator alerts. Each alert is raised once, and is resolved when its cause goes away."""

from enum import StrEnum
from functools import cache

from sqlalchemy import Connection, Executable, insert, select, update

from tallystick.services.database.tables.permanent import ALARMS


class BooksAlertKind(StrEnum):
    BALANCE = "balance"
    """An account's indexed balance differs from the certified state. The subject is the account in
    hex.
    """
    TWO_BLOCKS = "two-blocks"
    """The validators certified two different blocks at one height. Indexing has stopped."""
    HISTORY_GONE = "history-gone"
    """No node has the next blocks that must be indexed, or some findings on incoming payments."""
    FALSE_FEED = "false-feed"
    """A validator omitted, reordered or invented entries of the feed. The subject is its name."""
    PEOPLE_KEYS = "people-keys"
    """The store and the key database do not match."""


def raise_alert(
    connection: Connection,
    kind: BooksAlertKind,
    subject: str,
    height: int,
    message: str,
    now_ms: int,
) -> bool:
    """Record an alert unless it is already open. Return whether it is new."""
    if subject in list_open_alerts_of_kind(connection, kind):
        return False
    connection.execute(
        insert(ALARMS).values(
            kind=kind.value, since_ms=now_ms, height=height, about=subject, sentence=message[:1024]
        )
    )
    return True


def resolve_alert(connection: Connection, kind: BooksAlertKind, subject: str, now_ms: int) -> bool:
    """Resolve an open alert. Return whether there was one."""
    columns = ALARMS.c
    conditions = (columns.kind == kind.value, columns.about == subject, columns.ended_ms.is_(None))
    return bool(
        connection.execute(update(ALARMS).where(*conditions).values(ended_ms=now_ms)).rowcount
    )


def list_open_alerts_of_kind(connection: Connection, kind: BooksAlertKind) -> dict[str, str]:
    """Return the messages of the open alerts of one kind, keyed by subject."""
    return {row.about: row.sentence for row in connection.execute(_select_open_alerts(kind))}


@cache
def _select_open_alerts(kind: BooksAlertKind) -> Executable:
    return select(*ALARMS.c["about", "sentence"]).filter_by(kind=kind.value, ended_ms=None)
