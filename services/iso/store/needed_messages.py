"""Finds the stored messages that the gateway still needs, however old they are."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from sqlalchemy import Connection, func, select

from tallystick.network.iso20022.messages import Message
from tallystick.services.database.queries.periods import find_first_position_from
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.gateway import MESSAGES, OUTBOX, State
from tallystick.services.iso.messages.transaction_ids import derive_transaction_uetr, lacks_uetr
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.message_numbers import get_row_number
from tallystick.services.iso.store.stored_messages import decrypt_messages
from tallystick.services.personal_data.tables import find_linked_records
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import batched, find_present

CLAIMS_LEVEL: Final = 8
"""Every gateway that runs at this protocol level records its `TxId`s on the ledger."""


def has_needed_messages(
    snapshot: ReadSnapshot, vault: Vault | None, ids: Sequence[PersonId]
) -> bool:
    """Return whether a message about these people is unfinished or undelivered, or is the only
    evidence that its `TxId` has been paid.

    The last condition needs the `vault` to decrypt the messages, but never changes. Pass None to
    repeat only the others.
    """
    checks = _iter_own_checks(snapshot, vault, ids), _iter_interbank_checks(snapshot, vault, ids)
    return _is_in_outbox(snapshot.connection, ids) or any(map(any, checks))


def _iter_own_checks(
    snapshot: ReadSnapshot, vault: Vault | None, ids: Sequence[PersonId]
) -> Iterator[bool]:
    connection = snapshot.connection
    is_open = (MESSAGES.c.state != int(State.ENDED)) | MESSAGES.c.due_ms.is_not(None)
    for keys in batched(find_linked_records(connection, message_store.KIND, ids)):
        yield bool(find_present(connection, MESSAGES.c.key, keys, is_open))
        rows = message_store.find_messages(connection, keys).values()
        yield _is_in_outbox(connection, (get_row_number(row.number).to_bytes(8) for row in rows))
        if vault is None:
            continue
        messages = decrypt_messages(vault, ((row.people, row.sealed) for row in rows))
        for row, message in zip(rows, messages, strict=True):
            yield message is not None and _may_lack_claim(snapshot, message, row.came_ms)


def _iter_interbank_checks(
    snapshot: ReadSnapshot, vault: Vault | None, ids: Sequence[PersonId]
) -> Iterator[bool]:
    connection = snapshot.connection
    for raw_keys in batched(find_linked_records(connection, interbank_store.KIND, ids)):
        yield _is_in_outbox(connection, raw_keys)
        keys = list(map(interbank_store.decode_key, raw_keys))
        rows = list(interbank_store.fetch_rows(connection, keys).values())
        for row in rows:
            yield row.until_ms is not None or row.state is not interbank_store.State.ENDED
        if vault is None:
            continue
        for row, payment in zip(rows, interbank_store.decrypt_payments(vault, rows), strict=True):
            if payment is not None:
                yield _may_lack_claim(snapshot, payment[1], row.acknowledgement.taken_ms)


def _is_in_outbox(connection: Connection, sources: Iterable[bytes]) -> bool:
    return bool(find_present(connection, OUTBOX.c.source, sources))


def _may_lack_claim(snapshot: ReadSnapshot, message: Message, stored_ms: int) -> bool:
    """Return whether the ledger might not recognize a resend that omits the message's UETR."""
    if lacks_uetr(message) or not derive_transaction_uetr(message.content):
        return False
    upgrades = snapshot.tables.controls.upgrades.c
    is_earlier = upgrades.position < find_first_position_from(snapshot, stored_ms)
    level = snapshot.connection.scalar(select(func.max(upgrades.level)).where(is_earlier))
    return (level or 1) < CLAIMS_LEVEL
