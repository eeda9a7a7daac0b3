"""Handles personal data in stored interbank messages: lists or erases a person's messages, and
reassigns messages that were attributed to the wrong person.
"""

from collections.abc import Iterator
from typing import Final

from sqlalchemy import Connection, update

from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.iso.interbank.envelope import Notice
from tallystick.services.iso.messages.data_subjects import attribute_record
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.erased_transactions import iter_received_tombstones
from tallystick.services.iso.store.interbank_store import KIND, PURPOSE, Side
from tallystick.services.iso.store.stored_messages import decode_content
from tallystick.services.iso.store.subject_reassignment import find_new_subjects
from tallystick.services.personal_data.record_kinds import (
    DataSubject,
    Record,
    RecordKind,
    Separation,
    record_identifier,
)
from tallystick.services.personal_data.tables import find_linked_records, relink_record
from tallystick.services.personal_data.vault import Vault


def _list_records(connection: Connection, vault: Vault, subject: DataSubject) -> Iterator[Record]:
    keys = [
        interbank_store.decode_key(raw)
        for raw in sorted(find_linked_records(connection, KIND, subject.ids))
    ]
    rows = sorted(
        interbank_store.fetch_rows(connection, keys).values(),
        key=lambda row: row.acknowledgement.taken_ms,
    )
    for row, message in zip(rows, interbank_store.decrypt_messages(vault, rows), strict=True):
        if message is None:
            continue
        bank_label = "given to bank" if row.key.side is Side.SENT else "got from bank"
        payment_label = "about payment" if isinstance(message, Notice) else "payment"
        payment_id = message.about if isinstance(message, Notice) else message.payment
        fields = {
            "message": message.name,
            bank_label: str(row.key.bank),
            payment_label: payment_id.hex(),
            "document": message.document.decode(),
        }
        link = record_identifier(KIND, row.key.raw)
        record = Record(row.acknowledgement.taken_ms, fields, link=link)
        content = decode_content(message.name, b"", message.document)
        yield attribute_record(record, payment_id, content)


def _erase_records(connection: Connection, subject: DataSubject) -> int:
    keys = find_linked_records(connection, KIND, subject.ids)
    interbank_store.delete_rows(connection, keys)
    return len(keys)


def _reassign_records(connection: Connection, vault: Vault, separation: Separation) -> None:
    keys = [
        interbank_store.decode_key(raw)
        for raw in find_linked_records(connection, KIND, list(separation.ids))
    ]
    rows = interbank_store.fetch_rows(connection, keys)
    messages = interbank_store.decrypt_messages(vault, list(rows.values()))
    documents = {
        key: (row.people, message.document)
        for (key, row), message in zip(rows.items(), messages, strict=True)
        if message is not None
    }
    for key, subject_ids in find_new_subjects(separation, documents).items():
        sealed = vault.reencrypt(rows[key].people, subject_ids, rows[key].sealed, PURPOSE)
        connection.execute(
            update(PASSED)
            .where(PASSED.c.key == key.raw)
            .values(people=b"".join(subject_ids), sealed=sealed)
        )
        relink_record(connection, KIND, key.raw, subject_ids)


PASSED_RECORDS: Final = RecordKind(
    "messages between banks",
    _list_records,
    _erase_records,
    reassign=_reassign_records,
    tombstones=iter_received_tombstones,
    is_per_payment=True,
)
