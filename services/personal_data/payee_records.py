"""Lists, erases and re-indexes a data subject's entries in the payee directory."""

from collections.abc import Iterator
from typing import Final

from sqlalchemy import Connection, delete, select

from tallystick.services.personal_data.holdings import HOLDINGS
from tallystick.services.personal_data.identifiers import (
    account_number_identifier,
    iban_identifier,
    ledger_account_identifier,
)
from tallystick.services.personal_data.payee_directory import (
    KIND,
    PAYEE_MARKS,
    PAYEES,
    fetch_entries,
    find_entries,
    index_payees,
)
from tallystick.services.personal_data.record_kinds import (
    SAMPLE_SIZE,
    After,
    DataSubject,
    Record,
    RecordKind,
    record_identifier,
)
from tallystick.services.personal_data.tables import find_linked_records, unlink_records
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.changes import Topic, announce

RENEW_BATCH_SIZE: Final = 1_000
"""Number of entries whose search tokens are rewritten per transaction."""


def _list_records(connection: Connection, vault: Vault, subject: DataSubject) -> Iterator[Record]:
    ids = sorted(find_linked_records(connection, KIND, subject.ids))
    for entry in fetch_entries(connection, vault, ids):
        payee = entry.payee
        fields = {
            "name": payee.name,
            "account": payee.account.hex(),
            "iban": payee.iban,
            "bic": payee.bic,
            "number": payee.number,
            "type": payee.customer_type,
            "date of birth": payee.birth_date,
            "country": payee.country,
            "customer number": payee.customer_number,
            "held from": payee.held_from,
            "held until": payee.held_until,
            "written by": entry.author,
            "ended by": entry.ended_by or "",
        }
        # A corrected entry may name another person's account.
        if entry.ended_ms is not None and not payee.held_until:
            marks = {
                "account": ledger_account_identifier(payee.account),
                "iban": iban_identifier(payee.iban),
                "number": account_number_identifier(payee.bic, payee.number),
            }
            fields |= {
                field: ""
                for field, identifier in marks.items()
                if identifier not in subject.identifiers
            }
        name, *accounts = payee.identifiers
        yield Record(
            entry.added_ms,
            {field: text for field, text in fields.items() if text},
            link=record_identifier(KIND, entry.id),
            parties=tuple((mark, name) for mark in accounts),
        )


def _erase_records(connection: Connection, subject: DataSubject) -> int:
    ids = find_linked_records(connection, KIND, subject.ids)
    for batch in batched(ids):
        connection.execute(delete(PAYEE_MARKS).where(PAYEE_MARKS.c.payee.in_(batch)))
        connection.execute(delete(HOLDINGS).where(HOLDINGS.c.entry.in_(batch)))
        connection.execute(delete(PAYEES).where(PAYEES.c.id.in_(batch)))
        announce(connection, Topic.RECORDS)
    unlink_records(connection, KIND, ids)
    return len(ids)


def _recompute_search_tokens(
    connection: Connection, vault: Vault, cursor: After | None
) -> After | None:
    rows = connection.execute(
        select(PAYEES.c.id, PAYEES.c.owner)
        .where(PAYEES.c.id > (b"" if cursor is None else cursor[0]))
        .order_by(PAYEES.c.id)
        .limit(RENEW_BATCH_SIZE)
    ).all()
    if not rows:
        return None
    owners = {row.id: row.owner for row in rows}
    connection.execute(delete(PAYEE_MARKS).where(PAYEE_MARKS.c.payee.in_(list(owners))))
    entries = fetch_entries(connection, vault, list(owners))
    for bank in {owners[entry.id] for entry in entries}:
        payees = [(entry.id, entry.payee) for entry in entries if owners[entry.id] == bank]
        index_payees(connection, vault, bank, payees)
    return (rows[-1].id,)


def _has_stale_tokens(connection: Connection, vault: Vault) -> bool:
    for order in (PAYEES.c.id, PAYEES.c.id.desc()):
        rows = connection.execute(
            select(PAYEES.c.id, PAYEES.c.owner).order_by(order).limit(SAMPLE_SIZE)
        )
        owners = {row.id: row.owner for row in rows}
        for entry in fetch_entries(connection, vault, list(owners)):
            # The most specific identifier besides the ledger account.
            sample_mark = entry.payee.identifiers[-2]
            matches = find_entries(connection, vault, owners[entry.id], [sample_mark], ended=True)
            if entry not in matches.get(sample_mark, ()):
                return True
    return False


PAYEE_RECORDS: Final = RecordKind(
    "payees", _list_records, _erase_records, _recompute_search_tokens, is_stale=_has_stale_tokens
)
