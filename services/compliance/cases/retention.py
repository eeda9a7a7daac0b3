"""Retains and erases the cases and alerts about a person, without ever disclosing them.

An open case prevents erasure, and the retention period starts with a case's last event. Erasing a
customer then deletes their cases entirely. Erasing a screened counterparty deletes only the alerts
that name them.
"""

from collections.abc import Iterator
from typing import Final

from sqlalchemy import ColumnElement, Connection, Table, delete, func, or_, select, update

from tallystick.common.clock import unix_ms
from tallystick.services.compliance.alerts import alert_associated_data
from tallystick.services.compliance.cases.queries import select_events
from tallystick.services.compliance.cases.store import (
    CaseKey,
    decrypt_event_texts,
    event_associated_data,
)
from tallystick.services.database.store.access_log import (
    OPERATOR_AUTHOR,
    Access,
    AccessAction,
    append_access_log_entry,
    lock_access_log_head,
)
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASE_EVENTS, CASES
from tallystick.services.personal_data.identifiers import ledger_account_identifier
from tallystick.services.personal_data.record_kinds import (
    DataSubject,
    Record,
    RecordKind,
    Separation,
)
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.changes import Topic, announce, change_rows


def _subject_filter(table: Table, subject: DataSubject) -> ColumnElement[bool]:
    return or_(table.c.account.in_(subject.accounts), table.c.person.in_(subject.ids))


def _find_cases_with_alerts(connection: Connection, condition: ColumnElement[bool]) -> set[CaseKey]:
    query = select(ALERTS.c.bank, ALERTS.c.case_number).where(ALERTS.c.case_number.is_not(None))
    return {CaseKey(*row) for row in connection.execute(query.where(condition).distinct())}


def _find_customer_cases(connection: Connection, subject: DataSubject) -> set[CaseKey]:
    rows = connection.execute(
        select(CASES.c.bank, CASES.c.number).where(_subject_filter(CASES, subject))
    )
    account_cases = _find_cases_with_alerts(connection, ALERTS.c.account.in_(subject.accounts))
    return {CaseKey(*row) for row in rows} | account_cases


def _find_all_cases(connection: Connection, subject: DataSubject) -> set[CaseKey]:
    """Return the cases in which the person is the customer or a screened counterparty."""
    is_named = ALERTS.c.person.in_(subject.ids) | ALERTS.c.customer.in_(subject.ids)
    screened_cases = _find_cases_with_alerts(connection, is_named)
    return _find_customer_cases(connection, subject) | screened_cases


def _iter_retention_records(
    connection: Connection, _: Vault, subject: DataSubject
) -> Iterator[Record]:
    for key in _find_all_cases(connection, subject):
        closed_ms = connection.scalar(select(CASES.c.closed_ms).where(key.matches()))
        last_ms = connection.scalar(select(func.max(CASE_EVENTS.c.time_ms)).where(key.events()))
        yield Record(last_ms or 0, {}, is_open=closed_ms is None)
    unfiled_filter = _subject_filter(ALERTS, subject), ALERTS.c.case_number.is_(None)
    for raised_ms in connection.scalars(select(ALERTS.c.raised_ms).where(*unfiled_filter)):
        yield Record(raised_ms, {}, is_open=True)


def _erase_cases(connection: Connection, subject: DataSubject) -> int:
    """Delete a person's cases and remaining alerts, and return how many there were."""
    keys = sorted(_find_customer_cases(connection, subject), key=lambda key: (key.bank, key.number))
    for key in keys:
        lock_access_log_head(connection, key.bank)
        case_filter = ALERTS.c.bank == key.bank, ALERTS.c.case_number == key.number
        change_rows(connection, Topic.RECORDS, delete(ALERTS).where(*case_filter))
        connection.execute(delete(CASE_EVENTS).where(key.events()))
        connection.execute(delete(CASES).where(key.matches()))
        detail = f"case {key.number}"
        append_access_log_entry(
            connection, Access(key.bank, unix_ms(), OPERATOR_AUTHOR, AccessAction.ERASURE, detail)
        )
    connection.execute(
        update(ALERTS).where(ALERTS.c.customer.in_(subject.ids)).values(customer=b"")
    )
    statement = delete(ALERTS).where(_subject_filter(ALERTS, subject))
    return len(keys) + change_rows(connection, Topic.RECORDS, statement)


def _count_shared_cases(
    connection: Connection, _: Vault, subject: DataSubject, held_subject: DataSubject
) -> int:
    subject_cases = _find_all_cases(connection, subject)
    if not subject_cases:
        return 0
    parts = [DataSubject(tuple(ids), ()) for ids in batched(held_subject.ids)]
    parts += [DataSubject((), tuple(marks)) for marks in batched(held_subject.identifiers)]
    return len(subject_cases & {key for part in parts for key in _find_all_cases(connection, part)})


def _reassign_cases(connection: Connection, vault: Vault, separation: Separation) -> None:
    """Re-encrypt the cases and alerts on each account with the key of that account's owner."""
    for account in DataSubject((), tuple(separation.owners)).accounts:
        owner = separation.owners[ledger_account_identifier(account)]
        misplaced_filter = CASES.c.account == account, CASES.c.person != owner
        rows = connection.execute(select_events().where(*misplaced_filter)).all()
        for row, salted_text in zip(rows, decrypt_event_texts(vault, rows), strict=True):
            if salted_text:
                key = CaseKey(row.bank, row.case_number)
                ciphertext = vault.encrypt(
                    [owner], salted_text, event_associated_data(key, row.number)
                )
                event_update = update(CASE_EVENTS).where(
                    key.events(), CASE_EVENTS.c.number == row.number
                )
                connection.execute(event_update.values(sealed=ciphertext))
        connection.execute(update(CASES).where(*misplaced_filter).values(person=owner))
        alert_filter = ALERTS.c.account == account, ALERTS.c.person.in_(separation.ids - {owner})
        for row in connection.execute(select(ALERTS).where(*alert_filter)).all():
            details = vault.reencrypt(
                [row.person], [owner], row.details, alert_associated_data(row.key)
            )
            alert_update = update(ALERTS).where(ALERTS.c.number == row.number)
            connection.execute(alert_update.values(person=owner, details=details))
            announce(connection, Topic.RECORDS)


CASE_RECORDS: Final = RecordKind(
    "cases",
    _iter_retention_records,
    _erase_cases,
    shared=_count_shared_cases,
    reassign=_reassign_cases,
    is_confidential=True,
)
