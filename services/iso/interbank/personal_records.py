"""Handles personal data in stored interbank messages: lists or erases a person's messages, and
reassigns messages that were attributed to the wrong person.
"""

from collections.abc import Iterator
from typing import Final

from sqlalchemy import Connection, update

from tallystick.services.iso.interbank import store
from tallystick.services.iso.interbank.envelope import Notice
from tallystick.services.iso.interbank.store import KIND, PURPOSE, Side
from tallystick.services.iso.interbank.tables import PASSED
from tallystick.services.iso.subject_reassignment import new_people
from tallystick.services.personal_data.record_kinds import DataSubject, Kind, Record, Separation
from tallystick.services.personal_data.tables import linked, relink
from tallystick.services.personal_data.vault import Vault


def _about(connection: Connection, vault: Vault, subject: DataSubject) -> Iterator[Record]:
    keys = [store.key_from(raw) for raw in sorted(linked(connection, KIND, subject.ids))]
    rows = sorted(store.found(connection, keys).values(), key=lambda row: row.word.taken_ms)
    for row, message in zip(rows, store.unsealed(vault, rows), strict=True):
        if message is None:
            continue
        given = row.key.side is Side.GIVEN
        says = {
            "message": message.name,
            "given to bank" if given else "got from bank": str(row.key.bank),
            "about payment" if isinstance(message, Notice) else "payment": (
                message.about if isinstance(message, Notice) else message.payment
            ).hex(),
            "document": message.document.decode(),
        }
        yield Record(row.word.taken_ms, says)


def _erase(connection: Connection, subject: DataSubject) -> int:
    keys = linked(connection, KIND, subject.ids)
    store.delete_rows(connection, keys)
    return len(keys)


def _reassign(connection: Connection, vault: Vault, separation: Separation) -> None:
    keys = [store.key_from(raw) for raw in linked(connection, KIND, list(separation.ids))]
    rows = store.found(connection, keys)
    messages = store.unsealed(vault, list(rows.values()))
    documents = {
        key: (row.people, message.document)
        for (key, row), message in zip(rows.items(), messages, strict=True)
        if message is not None
    }
    for key, new in new_people(separation, documents).items():
        sealed = vault.reseal(rows[key].people, new, rows[key].sealed, PURPOSE)
        connection.execute(
            update(PASSED)
            .where(PASSED.c.key == key.raw)
            .values(people=b"".join(new), sealed=sealed)
        )
        relink(connection, KIND, key.raw, new)


PASSED_RECORDS: Final = Kind("messages between banks", _about, _erase, reassign=_reassign)
