"""Tracks the records that a user has written: payee entries, fraud dispositions, notes and
their entries in the access log.

These records are about customers, so erasing their author removes only the attribution. Authors are
stored as pseudonyms.
"""

from collections.abc import Iterator
from typing import Any, Final

from sqlalchemy import Column, ColumnElement, Connection, Row, func, select, update

from tallystick.services.books.store import notes
from tallystick.services.books.store.case_tables import ACCESS_LOG
from tallystick.services.books.store.fraud_tables import VERDICT_HISTORY, VERDICTS
from tallystick.services.books.store.tables import NOTES
from tallystick.services.books.tables import GENERATIONS, tables_of
from tallystick.services.personal_data.authors import (
    ERASED_AUTHOR,
    conceal,
    conceal_principal,
    is_concealed,
    pseudonym,
)
from tallystick.services.personal_data.identifiers import USER
from tallystick.services.personal_data.payee_directory import PAYEES
from tallystick.services.personal_data.person_keys import ID_BYTES, batched
from tallystick.services.personal_data.postgres_scrub import drop_statistics
from tallystick.services.personal_data.record_kinds import DataSubject, Kind, Record
from tallystick.services.personal_data.vault import Vault

_COLUMNS: Final[tuple[tuple[Column[Any], Column[Any], str], ...]] = (
    (PAYEES.c.author, PAYEES.c.added_ms, "added a payee"),
    (PAYEES.c.ended_by, PAYEES.c.ended_ms, "ended a payee"),
    (VERDICTS.c.author, VERDICTS.c.said_ms, "recorded a verdict"),
    (VERDICT_HISTORY.c.author, VERDICT_HISTORY.c.said_ms, "recorded a verdict"),
)
"""Each column that holds an author, with the time and the description of the action."""


def conceal_plain_authors(connection: Connection, vault: Vault) -> None:
    """Replace author names that earlier releases stored in plaintext with pseudonyms."""
    for column, _, _ in _COLUMNS:
        authors = connection.scalars(select(column).where(column != ERASED_AUTHOR).distinct())
        plain = [author for author in authors if not is_concealed(author)]
        if plain and connection.dialect.name == "sqlite":
            connection.exec_driver_sql("PRAGMA secure_delete=ON")
        for author in plain:
            concealed = (conceal_principal if column.table is PAYEES else conceal)(vault, author)
            connection.execute(
                update(column.table).where(column == author).values({column: concealed})
            )
        if plain:
            drop_statistics(connection, [column])
    notes.conceal_plain_authors(connection, vault)


def _is_user(subject: DataSubject) -> bool:
    return any(mark.startswith(USER) for mark in subject.marks)


def _by(column: Column[Any], subject: DataSubject) -> ColumnElement[bool]:
    id_in_hex = func.substr(column, func.length(column) - (2 * ID_BYTES - 1))
    return id_in_hex.in_([each.hex() for each in subject.ids])


def _note_rows(connection: Connection, vault: Vault, subject: DataSubject) -> Iterator[Row[Any]]:
    own = tuple(map(pseudonym, subject.ids))
    for rows in batched(connection.execute(select(NOTES)).all()):
        yield from (row for row, note in notes.opened(vault, rows) if note.author.endswith(own))


def _about(connection: Connection, vault: Vault, subject: DataSubject) -> list[Record]:
    if not _is_user(subject):
        return []
    actions = [(row.written_ms, "wrote a note") for row in _note_rows(connection, vault, subject)]
    for column, when, action in _COLUMNS:
        times = connection.scalars(select(when).where(_by(column, subject)))
        actions += [(when_ms, action) for when_ms in times]
    # The hash chain forbids changing these entries. Erasing the user's key anonymizes them.
    own = ACCESS_LOG.c.author.in_([pseudonym(each) for each in subject.ids])
    logged = connection.execute(select(ACCESS_LOG.c.time_ms, ACCESS_LOG.c.action).where(own))
    actions += [(when_ms, f"access log: {action}") for when_ms, action in logged]
    return [Record(when_ms, {"action": action}) for when_ms, action in sorted(actions)]


def _erase(connection: Connection, subject: DataSubject) -> int:
    if subject.marks and not _is_user(subject):
        return 0
    return sum(
        connection.execute(
            update(column.table).where(_by(column, subject)).values({column: ERASED_AUTHOR})
        ).rowcount
        for column, _, _ in _COLUMNS
    )


def _shared(connection: Connection, vault: Vault, subject: DataSubject, held: DataSubject) -> int:
    if not _is_user(subject):
        return 0
    ids, accounts = set(held.ids), set(held.accounts)
    count = sum(row.account in accounts for row in _note_rows(connection, vault, subject))
    wrote = _by(PAYEES.c.author, subject) | _by(PAYEES.c.ended_by, subject)
    count += sum(each in ids for each in connection.scalars(select(PAYEES.c.person).where(wrote)))
    current = select(GENERATIONS.c.number).where(GENERATIONS.c.state == "current")
    tables = tables_of(connection.execute(current).scalar_one())
    payments, parties = tables.payments.c, tables.accounts.c
    for table in (VERDICTS, VERDICT_HISTORY):
        judged = connection.execute(
            select(table.c.position, parties.account)
            .select_from(table)
            .join(tables.payments, payments.position == table.c.position)
            .join(tables.accounts, parties.number.in_([payments.payer, payments.payee]))
            .where(_by(table.c.author, subject))
        )
        count += len({position for position, account in judged if account in accounts})
    return count


AUTHORSHIP: Final = Kind("authorship", _about, _erase, shared=_shared)
