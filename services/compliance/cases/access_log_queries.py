"""Reads an institution's access log, and verifies it together with the history of its cases."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import ColumnElement, Connection, Row, String, func, or_, select, tuple_

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.cases.queries import find_pseudonyms, select_events
from tallystick.services.compliance.cases.scopes import Scope
from tallystick.services.compliance.cases.store import decrypt_event_texts, event_digest
from tallystick.services.database.queries.filters import check_page_size
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.access_log import (
    FIRST_HASH,
    OPERATOR_AUTHOR,
    Access,
    AccessAction,
    append_access_log_entry,
    entry_hash,
)
from tallystick.services.database.store.fraud_dispositions import viewer_institution
from tallystick.services.database.tables.cases import ACCESS_LOG, CASE_EVENTS, HEADS
from tallystick.services.database.visibility import ComplianceDetail, Viewer
from tallystick.services.personal_data.authors import resolve_pseudonyms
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
    scopes: Sequence[Scope] = ()
    """Return only the entries about all of these cases and customers."""


@dataclass(frozen=True, slots=True)
class AccessLogEntry:
    """An entry in the access log."""

    number: int
    time_ms: int
    user: str
    action: str
    subject: str
    digest: str
    """The hash of the case event or export in hex, or empty."""
    hash: str


@dataclass(frozen=True, slots=True)
class PageOfAccessLog:
    """One page of the access log, newest first."""

    entries: tuple[AccessLogEntry, ...]
    next: int | None
    head: str
    """The last entry as `NUMBER:HASH`. Store it elsewhere to detect a rewritten log."""


@dataclass(frozen=True, slots=True)
class AccessLogVerification:
    """The result of verifying the access log and the history of all cases."""

    entries: int
    head: str
    error: str | None
    """The first inconsistency, if there is one."""


def require_log_institution(viewer: Viewer, *, compliance: bool) -> int:
    """Return the institution whose log the viewer may read, or raise `Refused(FORBIDDEN)`."""
    institution = viewer_institution(viewer)
    if institution is None or not viewer.can_see_compliance(
        ComplianceDetail.ACCESS_LOG, compliance=compliance
    ):
        raise Refused(
            RejectReason.FORBIDDEN,
            "The access log requires the scope compliance, together with read:own or read:all.",
        )
    return institution


async def view_log_as_operator(
    books: Books, institution: int, query: AccessQuery
) -> PageOfAccessLog:
    """Return one page of an institution's log, and record there that the operator viewed it."""
    page = await books.database.read(list_access_entries, books.keys, institution, query)
    view_record = Access(institution, unix_ms(), OPERATOR_AUTHOR, "view", "access log")
    await books.database.write_durably(append_access_log_entry, view_record)
    return page


def list_access_entries(
    connection: Connection, vault: Vault, institution: int, filters: AccessQuery
) -> PageOfAccessLog:
    """Return one page of an institution's log."""
    check_page_size(filters.limit)
    log = ACCESS_LOG.c
    query = select(ACCESS_LOG).where(*_build_conditions(vault, institution, filters))
    if filters.before is not None:
        query = query.where(log.number < filters.before)
    rows = connection.execute(query.order_by(log.number.desc()).limit(filters.limit + 1)).all()
    names = resolve_pseudonyms(vault, (row.author for row in rows))
    entries = tuple(
        AccessLogEntry(
            row.number,
            row.time_ms,
            names[row.author],
            row.action,
            row.subject,
            row.digest.hex(),
            row.hash.hex(),
        )
        for row in rows[: filters.limit]
    )
    next_cursor = entries[-1].number if len(rows) > len(entries) else None
    return PageOfAccessLog(entries, next_cursor, _read_head(connection, institution))


def count_access_entries(
    connection: Connection, vault: Vault, institution: int, filters: AccessQuery
) -> int:
    """Return the number of matching entries on all pages."""
    if len(conditions := _build_conditions(vault, institution, filters)) == 1:
        return connection.scalar(select(HEADS.c.entries).filter_by(institution=institution)) or 0
    return connection.scalar(select(func.count()).where(*conditions)) or 0


def _build_conditions(
    vault: Vault, institution: int, filters: AccessQuery
) -> list[ColumnElement[bool]]:
    log = ACCESS_LOG.c
    conditions = [log.institution == institution, *map(_match_scope, filters.scopes)]
    if filters.user:
        conditions.append(log.author.in_([filters.user, *find_pseudonyms(vault, filters.user)]))
    if filters.action is not None:
        conditions.append(log.action == filters.action.value)
    if filters.from_ms is not None:
        conditions.append(log.time_ms >= filters.from_ms)
    if filters.to_ms is not None:
        conditions.append(log.time_ms < filters.to_ms)
    return conditions


def _match_scope(scope: Scope) -> ColumnElement[bool]:
    """Select the entries whose subject names one of these cases, freezes or customers."""
    subject = ACCESS_LOG.c.subject
    words = " " + func.replace(subject, "/", " ", type_=String) + " "
    phrases = [f" {noun} {number} " for number in scope.cases for noun in ("case", "cases")]
    phrases += (f" {key.hex()} " for key in scope.customers)
    is_freeze = subject.in_([f"freeze {hit.hex()}" for hit in scope.hits])
    return or_(is_freeze, *map(words.contains, phrases))


def verify_access_log_chain(
    connection: Connection, vault: Vault, institution: int, earlier_head: str = ""
) -> AccessLogVerification:
    """Recompute an institution's hash chain, and compare each case event with its log entry.

    An attacker who can write to the database can recompute the whole chain. Only `earlier_head`, a
    head that was stored elsewhere, detects that, or a rollback to an older copy.
    """
    head_match = _HEAD.fullmatch(earlier_head.strip().lower())
    if earlier_head and head_match is None:
        raise bad_request_error("A head must be an entry number, a colon and 64 hex digits.")
    head = _read_head(connection, institution)
    entry_count = int(head.partition(":")[0])
    error = _find_chain_error(connection, vault, institution, head)
    earlier_number = 0 if head_match is None else int(head_match[1])
    if error is None and head_match is not None and earlier_number > 0:
        number_text, earlier_hash = head_match[1], head_match[2]
        log = ACCESS_LOG.c
        stored_hash = connection.scalar(
            select(log.hash).where(log.institution == institution, log.number == earlier_number)
        )
        if stored_hash is None:
            error = f"the log ends at entry {entry_count}, before the given head"
        elif stored_hash.hex() != earlier_hash:
            error = f"entry {number_text} does not match the given head; the log was rewritten"
    return AccessLogVerification(entry_count, head, error)


def _read_head(connection: Connection, institution: int) -> str:
    row = connection.execute(select(HEADS).where(HEADS.c.institution == institution)).first()
    return f"0:{FIRST_HASH.hex()}" if row is None else f"{row.entries}:{row.hash.hex()}"


def _find_chain_error(
    connection: Connection, vault: Vault, institution: int, head: str
) -> str | None:
    """Return the first error in the log's hash chain or in the case events that it records."""
    log = ACCESS_LOG.c
    log_query = select(ACCESS_LOG).where(log.institution == institution).order_by(log.number)
    erasures = connection.execute(log_query.where(log.action == AccessAction.ERASURE.value))
    erased_cases = {
        int(match[1]) for row in erasures if (match := _ERASED_CASE.fullmatch(row.subject))
    }
    number = event_count = 0
    running_hash = FIRST_HASH
    while rows := connection.execute(log_query.where(log.number > number).limit(_BATCH)).all():
        logged_digests = {}
        for row in rows:
            number += 1
            if row.number != number:
                return f"entry {number} is missing"
            entry = Access(
                institution, row.time_ms, row.author, row.action, row.subject, row.digest
            )
            running_hash = entry_hash(running_hash, number, entry)
            if running_hash != row.hash:
                return f"entry {number} was changed"
            if event_match := _EVENT.fullmatch(row.subject):
                case_number = int(event_match[1])
                if case_number not in erased_cases:
                    event_number = int(event_match[2])
                    logged_digests[case_number, event_number] = row.digest
        event_count += len(logged_digests)
        if error := _find_history_error(connection, vault, institution, logged_digests):
            return error
    if f"{number}:{running_hash.hex()}" != head:
        return f"the log ends at entry {number}, which is not its recorded head"
    stored_count = connection.scalar(select(func.count()).where(CASE_EVENTS.c.bank == institution))
    if stored_count != event_count:
        return "a case has an event that the log does not record"
    return None


def _find_history_error(
    connection: Connection, vault: Vault, bank: int, logged_digests: dict[tuple[int, int], bytes]
) -> str | None:
    """Compare case events with their logged digests, which are keyed by (case, event)."""
    if not logged_digests:
        return None
    events = CASE_EVENTS.c
    conditions = (
        events.bank == bank,
        tuple_(events.case_number, events.number).in_(list(logged_digests)),
    )
    rows: Sequence[Row[Any]] = connection.execute(select_events().where(*conditions)).all()
    stored_events = {(row.case_number, row.number): row for row in rows}
    for (case_number, event_number), digest in logged_digests.items():
        label = f"event {event_number} of case {case_number}"
        if (row := stored_events.get((case_number, event_number))) is None:
            return f"{label} is missing"
        try:
            (salted_text,) = decrypt_event_texts(vault, [row])
        except OperationalError as error:
            return f"{label} cannot be read: {error}"
        if salted_text is None:
            return f"{label} cannot be read: its key is missing"
        if event_digest(row, salted_text) != digest:
            return f"{label} was changed"
    return None
