"""Tracks the records that a user has written: payee entries, fraud dispositions, notes and
their entries in the access log.

These records are about customers, so erasing their author removes only the attribution. Authors are
stored as pseudonyms.
"""

from collections.abc import Iterator
from typing import Any, Final

from sqlalchemy import Column, ColumnElement, Connection, Row, func, select, union_all, update

from tallystick.services.database.store import notes
from tallystick.services.database.tables.cases import ACCESS_LOG
from tallystick.services.database.tables.fraud import VERDICT_HISTORY, VERDICTS
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import GENERATIONS
from tallystick.services.database.tables.user_data import NOTES
from tallystick.services.personal_data.authors import (
    ERASED_AUTHOR,
    conceal_principal,
    format_pseudonym,
    is_pseudonym,
    pseudonymize_subject,
)
from tallystick.services.personal_data.identifiers import USER
from tallystick.services.personal_data.job_state import JobState
from tallystick.services.personal_data.payee_directory import PAYEES
from tallystick.services.personal_data.postgres_scrub import drop_statistics
from tallystick.services.personal_data.record_kinds import DataSubject, Record, RecordKind
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

_AUTHOR_COLUMNS: Final[tuple[tuple[Column[Any], Column[Any], str], ...]] = (
    (PAYEES.c.author, PAYEES.c.added_ms, "added a payee"),
    (PAYEES.c.ended_by, PAYEES.c.ended_ms, "ended a payee"),
    (VERDICTS.c.author, VERDICTS.c.said_ms, "recorded a verdict"),
    (VERDICT_HISTORY.c.author, VERDICT_HISTORY.c.said_ms, "recorded a verdict"),
)
"""Each column that holds an author, with the time and the description of the action."""
PSEUDONYMIZED: Final = JobState("authors pseudonymized", bool)


def pseudonymize_plaintext_authors(connection: Connection, vault: Vault) -> None:
    """Replace author names that earlier releases stored in plaintext with pseudonyms, once."""
    if PSEUDONYMIZED.read(connection):
        return
    PSEUDONYMIZED.write(connection, True)
    for column, _, _ in _AUTHOR_COLUMNS:
        authors = connection.scalars(select(column).where(column != ERASED_AUTHOR).distinct())
        plaintext_authors = [author for author in authors if not is_pseudonym(author)]
        if plaintext_authors and connection.dialect.name == "sqlite":
            connection.exec_driver_sql("PRAGMA secure_delete=ON")
        pseudonymize = conceal_principal if column.table is PAYEES else pseudonymize_subject
        for author in plaintext_authors:
            pseudonym = pseudonymize(vault, author)
            connection.execute(
                update(column.table).where(column == author).values({column: pseudonym})
            )
        if plaintext_authors:
            drop_statistics(connection, [column])
    notes.pseudonymize_plaintext_authors(connection, vault)


def _is_user(subject: DataSubject) -> bool:
    return any(mark.startswith(USER) for mark in subject.identifiers)


def _build_author_condition(
    connection: Connection, column: Column[Any], subject: DataSubject
) -> ColumnElement[bool]:
    """Select a user's rows. A pseudonym may have any prefix, so this visits every author."""
    lowest = select(func.min(column).label("name"))
    authors = lowest.where(column > "").cte("authors", recursive=True)
    following = lowest.where(column > authors.c.name).scalar_subquery()
    authors = authors.union_all(select(following).where(authors.c.name.is_not(None)))
    pseudonyms = tuple(map(format_pseudonym, subject.ids))
    names = connection.scalars(select(authors.c.name))
    return column.in_([name for name in names if name and name.endswith(pseudonyms)])


def _iter_authored_notes(
    connection: Connection, vault: Vault, subject: DataSubject
) -> Iterator[Row[Any]]:
    pseudonyms = tuple(map(format_pseudonym, subject.ids))
    is_own = _build_author_condition(connection, NOTES.c.written_by, subject)
    candidates = union_all(select(NOTES).where(is_own), select(NOTES).filter_by(written_by=None))
    for rows in batched(connection.execute(candidates)):
        yield from (
            row
            for row, note in notes.decrypt_note_rows(vault, rows)
            if note.author.endswith(pseudonyms)
        )


def _list_user_actions(connection: Connection, vault: Vault, subject: DataSubject) -> list[Record]:
    if not _is_user(subject):
        return []
    own_notes = _iter_authored_notes(connection, vault, subject)
    actions = [(row.written_ms, "wrote a note") for row in own_notes]
    for column, time_column, action in _AUTHOR_COLUMNS:
        is_own = _build_author_condition(connection, column, subject)
        # An import adds thousands of entries at one time.
        query = select(time_column, func.count()).where(is_own).group_by(time_column)
        actions += [
            (time_ms, action if count == 1 else f"{action} ({count:,} times)")
            for time_ms, count in connection.execute(query)
        ]
    # The hash chain forbids changing these entries. Erasing the user's key anonymizes them.
    is_own_entry = ACCESS_LOG.c.author.in_(
        [format_pseudonym(person_id) for person_id in subject.ids]
    )
    log_entries = connection.execute(
        select(ACCESS_LOG.c.time_ms, ACCESS_LOG.c.action).where(is_own_entry)
    )
    actions += [(time_ms, f"access log: {action}") for time_ms, action in log_entries]
    return [Record(time_ms, {"action": action}) for time_ms, action in sorted(actions)]


def _erase_authorship(connection: Connection, subject: DataSubject) -> int:
    if subject.identifiers and not _is_user(subject):
        return 0
    return sum(
        connection.execute(
            update(column.table)
            .where(_build_author_condition(connection, column, subject))
            .values({column: ERASED_AUTHOR})
        ).rowcount
        for column, _, _ in _AUTHOR_COLUMNS
    )


def _count_shared_records(
    connection: Connection, vault: Vault, subject: DataSubject, held_subject: DataSubject
) -> int:
    """Count the notes, payee entries and dispositions that a user wrote about `held_subject`."""
    if not _is_user(subject):
        return 0
    ids = set(held_subject.ids)
    accounts = set(held_subject.accounts)
    count = sum(row.account in accounts for row in _iter_authored_notes(connection, vault, subject))
    is_added_by_user = _build_author_condition(connection, PAYEES.c.author, subject)
    is_ended_by_user = _build_author_condition(connection, PAYEES.c.ended_by, subject)
    payee_query = select(PAYEES.c.person).where(is_added_by_user | is_ended_by_user)
    count += sum(person_id in ids for person_id in connection.scalars(payee_query))
    generation_query = select(GENERATIONS.c.number).where(GENERATIONS.c.state == "current")
    tables = define_generation_tables(connection.execute(generation_query).scalar_one())
    payments, parties = tables.payments.c, tables.accounts.c
    for table in (VERDICTS, VERDICT_HISTORY):
        disposition_rows = connection.execute(
            select(table.c.position, parties.account)
            .select_from(table)
            .join(tables.payments, payments.position == table.c.position)
            .join(tables.accounts, parties.number.in_([payments.payer, payments.payee]))
            .where(_build_author_condition(connection, table.c.author, subject))
        )
        count += len({position for position, account in disposition_rows if account in accounts})
    return count


AUTHORSHIP: Final = RecordKind(
    "authorship", _list_user_actions, _erase_authorship, shared=_count_shared_records
)
