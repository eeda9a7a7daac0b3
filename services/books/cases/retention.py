"""Retains and erases the cases and alerts about a person, without ever disclosing them.

An open case prevents erasure, and the retention period starts with a case's last event. Erasing a
customer then deletes their cases entirely. Erasing a screened counterparty deletes only the alerts
that name them.
"""

from collections.abc import Iterator
from typing import Final

from sqlalchemy import ColumnElement, Connection, Table, delete, func, or_, select, update

from tallystick.common.clock import unix_ms
from tallystick.services.books.queries.cases import select_events
from tallystick.services.books.store.access_log import (
    OPERATOR_AUTHOR,
    Access,
    AccessAction,
    append_access,
    lock_head,
)
from tallystick.services.books.store.alert_tables import ALERTS
from tallystick.services.books.store.alerts import alert_purpose
from tallystick.services.books.store.case_tables import CASE_EVENTS, CASES
from tallystick.services.books.store.cases import CaseKey, event_purpose, salted_texts
from tallystick.services.personal_data.identifiers import account_mark
from tallystick.services.personal_data.person_keys import batched
from tallystick.services.personal_data.record_kinds import DataSubject, Kind, Record, Separation
from tallystick.services.personal_data.vault import Vault


def _names(table: Table, subject: DataSubject) -> ColumnElement[bool]:
    return or_(table.c.account.in_(subject.accounts), table.c.person.in_(subject.ids))


def _cases_with_alerts(connection: Connection, which: ColumnElement[bool]) -> set[CaseKey]:
    filed = select(ALERTS.c.bank, ALERTS.c.case_number).where(ALERTS.c.case_number.is_not(None))
    return {CaseKey(*row) for row in connection.execute(filed.where(which).distinct())}


def _own_cases(connection: Connection, subject: DataSubject) -> set[CaseKey]:
    """Return the cases in which the person is the customer."""
    own = connection.execute(select(CASES.c.bank, CASES.c.number).where(_names(CASES, subject)))
    on_accounts = _cases_with_alerts(connection, ALERTS.c.account.in_(subject.accounts))
    return {CaseKey(*row) for row in own} | on_accounts


def _all_cases(connection: Connection, subject: DataSubject) -> set[CaseKey]:
    """Return the cases in which the person is the customer or a screened counterparty."""
    screened = _cases_with_alerts(connection, ALERTS.c.person.in_(subject.ids))
    return _own_cases(connection, subject) | screened


def _about(connection: Connection, _: Vault, subject: DataSubject) -> Iterator[Record]:
    for key in _all_cases(connection, subject):
        closed_ms = connection.scalar(select(CASES.c.closed_ms).where(key.matches()))
        last_ms = connection.scalar(select(func.max(CASE_EVENTS.c.time_ms)).where(key.events()))
        yield Record(last_ms or 0, {}, is_open=closed_ms is None)
    unfiled = _names(ALERTS, subject), ALERTS.c.case_number.is_(None)
    for raised_ms in connection.scalars(select(ALERTS.c.raised_ms).where(*unfiled)):
        yield Record(raised_ms, {}, is_open=True)


def _erase(connection: Connection, subject: DataSubject) -> int:
    keys = sorted(_own_cases(connection, subject), key=lambda key: (key.bank, key.number))
    for key in keys:
        lock_head(connection, key.bank)
        filed = ALERTS.c.bank == key.bank, ALERTS.c.case_number == key.number
        connection.execute(delete(ALERTS).where(*filed))
        connection.execute(delete(CASE_EVENTS).where(key.events()))
        connection.execute(delete(CASES).where(key.matches()))
        erased = f"case {key.number}"
        append_access(
            connection, Access(key.bank, unix_ms(), OPERATOR_AUTHOR, AccessAction.ERASURE, erased)
        )
    return len(keys) + connection.execute(delete(ALERTS).where(_names(ALERTS, subject))).rowcount


def _shared(connection: Connection, _: Vault, subject: DataSubject, held: DataSubject) -> int:
    own = _all_cases(connection, subject)
    if not own:
        return 0
    parts = [DataSubject(tuple(ids), ()) for ids in batched(held.ids)]
    parts += [DataSubject((), tuple(marks)) for marks in batched(held.marks)]
    return len(own & {key for part in parts for key in _all_cases(connection, part)})


def _reassign(connection: Connection, vault: Vault, separation: Separation) -> None:
    """Re-encrypt the cases and alerts on each account with the key of that account's owner."""
    for account in DataSubject((), tuple(separation.owners)).accounts:
        owner = separation.owners[account_mark(account)]
        misplaced = CASES.c.account == account, CASES.c.person != owner
        rows = connection.execute(select_events().where(*misplaced)).all()
        for row, salted in zip(rows, salted_texts(vault, rows), strict=True):
            if salted:
                key = CaseKey(row.bank, row.case_number)
                sealed = vault.seal([owner], salted, event_purpose(key, row.number))
                event = update(CASE_EVENTS).where(key.events(), CASE_EVENTS.c.number == row.number)
                connection.execute(event.values(sealed=sealed))
        connection.execute(update(CASES).where(*misplaced).values(person=owner))
        alerts = ALERTS.c.account == account, ALERTS.c.person.in_(separation.ids - {owner})
        for row in connection.execute(select(ALERTS).where(*alerts)).all():
            details = vault.reseal([row.person], [owner], row.details, alert_purpose(row.key))
            alert = update(ALERTS).where(ALERTS.c.number == row.number)
            connection.execute(alert.values(person=owner, details=details))


CASE_RECORDS: Final = Kind(
    "cases", _about, _erase, shared=_shared, reassign=_reassign, is_confidential=True
)
