"""Handles personal data in the gateway's stored messages: lists or erases a person's messages, and
reassigns messages that were attributed to the wrong person.

The ledger and the books service keep payment ids permanently, so erasing a message cannot cause its
payment to be made again.
"""

from collections.abc import Iterator
from typing import Final

from sqlalchemy import Connection, select, update

from tallystick.services.iso import store
from tallystick.services.iso.message_index import has_stale_tokens, renew_tokens
from tallystick.services.iso.stored_messages import ANSWER, PURPOSE, people_of, unsealed
from tallystick.services.iso.subject_reassignment import new_people
from tallystick.services.iso.tables import ANSWERS, MESSAGES
from tallystick.services.personal_data.record_kinds import DataSubject, Kind, Record, Separation
from tallystick.services.personal_data.tables import linked, relink
from tallystick.services.personal_data.vault import Vault


def _about(connection: Connection, vault: Vault, subject: DataSubject) -> Iterator[Record]:
    rows = store.found(connection, linked(connection, store.KIND, subject.ids)).values()
    ordered = sorted(rows, key=lambda row: row.number)
    messages = unsealed(vault, ((row.people, row.sealed) for row in ordered))
    for row, message in zip(ordered, messages, strict=True):
        if message is not None:
            says = {"message": message.name, "payment": row.key.hex()}
            yield Record(row.came_ms, says | {"document": message.canonical.decode()})


def _erase(connection: Connection, subject: DataSubject) -> int:
    keys = linked(connection, store.KIND, subject.ids)
    store.forget(connection, keys)
    return len(keys)


def _reassign(connection: Connection, vault: Vault, separation: Separation) -> None:
    rows = store.found(connection, linked(connection, store.KIND, list(separation.ids)))
    messages = unsealed(vault, ((row.people, row.sealed) for row in rows.values()))
    documents = {
        key: (people_of(row.people), message.canonical)
        for (key, row), message in zip(rows.items(), messages, strict=True)
        if message is not None
    }
    for key, new in new_people(separation, documents).items():
        row, old = rows[key], documents[key][0]
        sealed = vault.reseal(old, new, row.sealed, PURPOSE)
        connection.execute(
            update(MESSAGES)
            .where(MESSAGES.c.key == key)
            .values(people=b"".join(new), sealed=sealed)
        )
        for answer in connection.execute(
            select(ANSWERS).where(ANSWERS.c.message == row.number)
        ).all():
            sealed = vault.reseal(old, new, answer.sealed, ANSWER)
            connection.execute(
                update(ANSWERS).where(ANSWERS.c.id == answer.id).values(sealed=sealed)
            )
        relink(connection, store.KIND, key, new)


GATEWAY_RECORDS: Final = Kind(
    "messages to the hub",
    _about,
    _erase,
    renew_tokens,
    reassign=_reassign,
    is_stale=has_stale_tokens,
)
"""Also maintains the search tokens of interbank messages."""
