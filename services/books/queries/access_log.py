"""Reads an institution's access log, and verifies it together with the history of its cases."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection, Row, func, select, tuple_

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries.cases import pseudonyms_of, select_events
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.store.access_log import (
    FIRST_HASH,
    Access,
    AccessAction,
    entry_hash,
)
from tallystick.services.books.store.case_tables import ACCESS_LOG, CASE_EVENTS, HEADS
from tallystick.services.books.store.cases import event_digest, salted_texts
from tallystick.services.books.store.fraud_dispositions import institution_of
from tallystick.services.books.visibility import ComplianceDetail, Viewer
from tallystick.services.personal_data.authors import reveal
from tallystick.services.personal_data.vault import Vault

_BATCH: Final = 400
_HEAD: Final = re.compile(r"([0-9]{1,15}):([0-9a-f]{64})")
_EVENT: Final = re.compile(r"case ([0-9]+) event ([0-9]+): \w+")
_ERASED_CASE: Final = re.compile(r"case ([0-9]+)")


@dataclass(frozen=True, slots=True)
class AccessQuery:
    """Filters and paging for log entries, newest first."""

    user: str = ""
    action: AccessAction | None = None
    from_ms: int | None = None
    to_ms: int | None = None
    before: int | None = None
    limit: int = 50


@dataclass(frozen=True, slots=True)
class AccessEntry:
    """An entry of the access log."""

    number: int
    time_ms: int
    user: str
    action: str
    subject: str
    digest: str
    hash: str


@dataclass(frozen=True, slots=True)
class AccessPage:
    """One page of the access log."""

    entries: tuple[AccessEntry, ...]
    next: int | None
    head: str
    """The number and hash of the last entry, as `NUMBER:HASH`."""


@dataclass(frozen=True, slots=True)
class LogVerification:
    """The result of verifying an access log."""

    entries: int
    head: str
    error: str | None
    """The first inconsistency, or None if the log is intact."""


def log_of(viewer: Viewer, *, compliance: bool) -> int:
    """Return the institution whose log the viewer may read, or raise `Refused(FORBIDDEN)`."""
    institution = institution_of(viewer)
    if institution is None or not viewer.may_see(
        ComplianceDetail.ACCESS_LOG, compliance=compliance
    ):
        raise Refused(
            RejectReason.FORBIDDEN,
            "The access log requires the scope compliance, together with read:own or read:all.",
        )
    return institution


def access_entries(
    connection: Connection, vault: Vault, institution: int, wanted: AccessQuery
) -> AccessPage:
    """Return one page of an institution's log."""
    if not 1 <= wanted.limit <= LIMIT_MAX:
        raise Refused(RejectReason.BAD_REQUEST, f"limit must be between 1 and {LIMIT_MAX}.")
    log = ACCESS_LOG.c
    query = select(ACCESS_LOG).where(log.institution == institution)
    if wanted.user:
        query = query.where(log.author.in_([wanted.user, *pseudonyms_of(vault, wanted.user)]))
    if wanted.action is not None:
        query = query.where(log.action == wanted.action.value)
    if wanted.from_ms is not None:
        query = query.where(log.time_ms >= wanted.from_ms)
    if wanted.to_ms is not None:
        query = query.where(log.time_ms < wanted.to_ms)
    if wanted.before is not None:
        query = query.where(log.number < wanted.before)
    rows = connection.execute(query.order_by(log.number.desc()).limit(wanted.limit + 1)).all()
    names = reveal(vault, (row.author for row in rows))
    entries = tuple(
        AccessEntry(
            row.number,
            row.time_ms,
            names[row.author],
            row.action,
            row.subject,
            row.digest.hex(),
            row.hash.hex(),
        )
        for row in rows[: wanted.limit]
    )
    more = entries[-1].number if len(rows) > len(entries) else None
    return AccessPage(entries, more, _head(connection, institution))


def verify_log(
    connection: Connection, vault: Vault, institution: int, earlier_head: str = ""
) -> LogVerification:
    """Recompute an institution's hash chain, and compare each case event with its log entry.

    An attacker who can write to the database can recompute the whole chain. Only `earlier_head`, a
    head that was stored elsewhere, detects that, or a rollback to an older copy.
    """
    expected = _HEAD.fullmatch(earlier_head.strip().lower())
    if earlier_head and expected is None:
        raise Refused(
            RejectReason.BAD_REQUEST, "A head must be an entry number, a colon and 64 hex digits."
        )
    head = _head(connection, institution)
    length = int(head.partition(":")[0])
    error = _chain_error(connection, vault, institution, head)
    if error is None and expected is not None and int(expected[1]):
        log = ACCESS_LOG.c
        found = connection.scalar(
            select(log.hash).where(log.institution == institution, log.number == int(expected[1]))
        )
        if found is None:
            error = f"the log ends at entry {length}, before the given head"
        elif found.hex() != expected[2]:
            error = f"entry {expected[1]} does not match the given head; the log was rewritten"
    return LogVerification(length, head, error)


def _head(connection: Connection, institution: int) -> str:
    row = connection.execute(select(HEADS).where(HEADS.c.institution == institution)).first()
    return f"0:{FIRST_HASH.hex()}" if row is None else f"{row.entries}:{row.hash.hex()}"


def _chain_error(connection: Connection, vault: Vault, institution: int, head: str) -> str | None:
    log = ACCESS_LOG.c
    own = select(ACCESS_LOG).where(log.institution == institution).order_by(log.number)
    erasures = connection.execute(own.where(log.action == AccessAction.ERASURE.value))
    erased = {int(case[1]) for row in erasures if (case := _ERASED_CASE.fullmatch(row.subject))}
    number, previous, events = 0, FIRST_HASH, 0
    while rows := connection.execute(own.where(log.number > number).limit(_BATCH)).all():
        logged = {}
        for row in rows:
            number += 1
            if row.number != number:
                return f"entry {number} is missing"
            entry = Access(
                institution, row.time_ms, row.author, row.action, row.subject, row.digest
            )
            if (previous := entry_hash(previous, number, entry)) != row.hash:
                return f"entry {number} was changed"
            if (event := _EVENT.fullmatch(row.subject)) and int(event[1]) not in erased:
                logged[int(event[1]), int(event[2])] = row.digest
        events += len(logged)
        if error := _history_error(connection, vault, institution, logged):
            return error
    if f"{number}:{previous.hex()}" != head:
        return f"the log ends at entry {number}, which is not its recorded head"
    stored = connection.scalar(select(func.count()).where(CASE_EVENTS.c.bank == institution))
    return None if stored == events else "a case has an event that the log does not record"


def _history_error(
    connection: Connection, vault: Vault, bank: int, logged: dict[tuple[int, int], bytes]
) -> str | None:
    """Compare case events with their logged digests, which are keyed by (case, event)."""
    if not logged:
        return None
    events = CASE_EVENTS.c
    wanted = events.bank == bank, tuple_(events.case_number, events.number).in_(list(logged))
    rows: Sequence[Row[Any]] = connection.execute(select_events().where(*wanted)).all()
    stored = {(row.case_number, row.number): row for row in rows}
    for (case, number), digest in logged.items():
        name = f"event {number} of case {case}"
        if (row := stored.get((case, number))) is None:
            return f"{name} is missing"
        try:
            (salted,) = salted_texts(vault, [row])
        except OperationalError as error:
            return f"{name} cannot be read: {error}"
        if salted is None:
            return f"{name} cannot be read: its key is missing"
        if event_digest(row, salted) != digest:
            return f"{name} was changed"
    return None
