"""Creates cases and appends to their history.

The caller must hold the bank's lock (`access_log.lock_access_log_head`). Every event also gets an
access log entry with its digest, so a later change to the history can be detected.
"""

from collections.abc import Sequence
from dataclasses import astuple, dataclass
from enum import StrEnum
from hashlib import sha256
from secrets import token_hex
from typing import Any, Final

import msgspec
from sqlalchemy import ColumnElement, Connection, Row, insert, select, update

from tallystick.services.database.store.access_log import (
    Access,
    AccessAction,
    append_access_log_entry,
    lock_access_log_head,
    update_head,
)
from tallystick.services.database.tables.cases import CASE_EVENTS, CASES
from tallystick.services.personal_data.vault import PersonId, Vault

SERVICE_AUTHOR: Final = "service"
"""The author in the access log of an event that no user caused."""
_SALT_BYTES: Final = 16
"""Length of the salt before each text. It keeps an erased text from being guessed by its digest."""


class EventKind(StrEnum):
    """The kinds of events in a case's history."""

    OPENED = "opened"
    ALERT = "alert"
    NOTE = "note"
    ASSIGNED = "assigned"
    DEADLINE = "deadline"
    DECIDED = "decided"
    REOPENED = "reopened"
    HIT_CLEARED = "hit_cleared"
    HIT_CONFIRMED = "hit_confirmed"
    SEIZURE = "seizure"
    CLEAR_APPROVED = "clear_approved"
    FREEZE_DECLINED = "freeze_declined"
    RETURN_APPROVED = "return_approved"
    RETURN_ORDERED = "return_ordered"
    WAIVER_APPROVED = "waiver_approved"
    STEP_WAIVED = "step_waived"
    FREEZE_ORDERED = "freeze_ordered"
    HOLD_RELEASE = "hold_release"
    HOLD_DENIAL = "hold_denial"
    RESTRICTION = "restriction"
    LIFT = "lift"


HIT_DECISIONS: Final = (
    EventKind.HIT_CLEARED,
    EventKind.HIT_CONFIRMED,
    EventKind.CLEAR_APPROVED,
    EventKind.FREEZE_DECLINED,
    EventKind.RETURN_APPROVED,
    EventKind.RETURN_ORDERED,
    EventKind.WAIVER_APPROVED,
    EventKind.STEP_WAIVED,
)
HOLD_DECISIONS: Final = (EventKind.HOLD_RELEASE, EventKind.HOLD_DENIAL)
DECISIONS: Final = (
    EventKind.DECIDED,
    EventKind.REOPENED,
    EventKind.SEIZURE,
    EventKind.FREEZE_ORDERED,
    EventKind.RESTRICTION,
    EventKind.LIFT,
    *HOLD_DECISIONS,
    *HIT_DECISIONS,
)


@dataclass(frozen=True, slots=True)
class NewEvent:
    """An event to be appended. The fields are those of `CASE_EVENTS`."""

    kind: EventKind
    time_ms: int
    author: str | None = None
    value: str = ""
    alert: str = ""
    text: str = ""


@dataclass(frozen=True, slots=True)
class CaseKey:
    bank: int
    number: int

    def matches(self) -> ColumnElement[bool]:
        """Return the SQL condition for this case's row of `CASES`."""
        return (CASES.c.bank == self.bank) & (CASES.c.number == self.number)

    def events(self) -> ColumnElement[bool]:
        """Return the SQL condition for this case's rows of `CASE_EVENTS`."""
        return (CASE_EVENTS.c.bank == self.bank) & (CASE_EVENTS.c.case_number == self.number)


def create_case(
    connection: Connection,
    vault: Vault,
    bank: int,
    subject: tuple[bytes | None, PersonId],
    opened_event: NewEvent,
) -> CaseKey:
    """Create a case about an (account, person). The value of `opened_event` is its deadline."""
    account, person = subject
    key = CaseKey(bank, lock_access_log_head(connection, bank).cases + 1)
    update_head(connection, bank, cases=key.number)
    connection.execute(
        insert(CASES).values(
            bank=bank,
            number=key.number,
            account=account,
            person=person,
            opened_ms=opened_event.time_ms,
            version=0,
            deadline_ms=int(opened_event.value),
        )
    )
    append_event(connection, vault, key, opened_event)
    return key


def append_event(connection: Connection, vault: Vault, key: CaseKey, event: NewEvent) -> None:
    """Append an event to a case's history, update the case's summary and log the event."""
    case = connection.execute(select(CASES).where(key.matches())).one()
    number = case.version + 1
    salted_text = (token_hex(_SALT_BYTES) + event.text).encode() if event.text else b""
    associated_data = event_associated_data(key, number)
    row = {
        "bank": key.bank,
        "case_number": key.number,
        "number": number,
        "kind": event.kind.value,
        "time_ms": event.time_ms,
        "author": event.author,
        "value": event.value,
        "alert": event.alert,
        "sealed": vault.encrypt([case.person], salted_text, associated_data)
        if salted_text
        else None,
    }
    connection.execute(insert(CASE_EVENTS), row)
    connection.execute(
        update(CASES).where(key.matches()).values(version=number, **_case_updates_for(event))
    )
    action = AccessAction.DECISION if event.kind in DECISIONS else AccessAction.CHANGE
    subject = f"case {key.number} event {number}: {event.kind}"
    *event_fields, _text = astuple(event)
    digest = _hash_event((*astuple(key), number, *event_fields), salted_text)
    author = event.author or SERVICE_AUTHOR
    append_access_log_entry(
        connection, Access(key.bank, event.time_ms, author, action, subject, digest)
    )


def decrypt_event_texts(vault: Vault, rows: Sequence[Row[Any]]) -> list[bytes | None]:
    """Decrypt the text of event rows, which must include their case's `person`.

    An event without text gives empty bytes, and one whose key is missing gives None.
    """
    plaintexts = iter(
        vault.decrypt_many(
            (
                [row.person],
                row.sealed,
                event_associated_data(CaseKey(row.bank, row.case_number), row.number),
            )
            for row in rows
            if row.sealed is not None
        )
    )
    return [b"" if row.sealed is None else next(plaintexts) for row in rows]


def strip_salt(salted_text: bytes | None) -> str:
    """Return the note or reason in a decrypted text."""
    return "(erased)" if salted_text is None else salted_text[2 * _SALT_BYTES :].decode()


def event_digest(row: Row[Any], salted_text: bytes) -> bytes:
    """Return the digest of a stored event, which must equal the one in the access log."""
    event_key = row.bank, row.case_number, row.number
    return _hash_event(
        (*event_key, row.kind, row.time_ms, row.author, row.value, row.alert), salted_text
    )


def event_associated_data(key: CaseKey, number: int) -> str:
    """Return the associated data that binds an encrypted text to its event."""
    return f"case {key.bank} {key.number} {number}"


def _hash_event(fields: tuple[object, ...], salted_text: bytes) -> bytes:
    return sha256(msgspec.json.encode(fields) + salted_text).digest()


def _case_updates_for(event: NewEvent) -> dict[str, object]:
    match event.kind:
        case EventKind.ASSIGNED:
            return {"owner": event.value or None}
        case EventKind.DEADLINE:
            return {"deadline_ms": int(event.value)}
        case EventKind.DECIDED:
            return {"outcome": event.value, "closed_ms": event.time_ms}
        case EventKind.REOPENED:
            return {"outcome": None, "closed_ms": None, "deadline_ms": int(event.value)}
        case _:
            return {}
