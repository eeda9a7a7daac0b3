"""Keeps a tombstone for the `TxId` of each erased payment that also had a UETR.

If such a payment left no marker (`status.other_form`), only its message showed that a resend
without the UETR is a duplicate.
"""

from collections.abc import Iterable, Iterator
from functools import partial

from sqlalchemy import Connection

from tallystick.network.iso20022.messages import Message
from tallystick.services.iso.messages.transaction_ids import derive_transaction_uetr, lacks_uetr
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.interbank_store import Side
from tallystick.services.iso.store.stored_messages import decrypt_intact
from tallystick.services.personal_data.record_kinds import DataSubject
from tallystick.services.personal_data.tables import find_linked_records
from tallystick.services.personal_data.tombstones import find_tombstones
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched


def iter_sent_tombstones(
    connection: Connection, vault: Vault, subject: DataSubject
) -> Iterator[str]:
    """Yield the tombstones of a person's payments from the bank's own hub."""
    for keys in batched(_list_keys(connection, message_store.KIND, subject)):
        rows = list(message_store.find_messages(connection, keys).values())
        for _, message in message_store.decrypt_intact_rows(vault, rows):
            if message and (uetr := _derive_resend_uetr(message)):
                yield _format_tombstone(uetr, None)


def iter_received_tombstones(
    connection: Connection, vault: Vault, subject: DataSubject
) -> Iterator[str]:
    """Yield the tombstones of a person's payments from other banks."""
    for batch in batched(_list_keys(connection, interbank_store.KIND, subject)):
        keys = [key for key in map(interbank_store.decode_key, batch) if key.side is Side.RECEIVED]
        rows = list(interbank_store.fetch_rows(connection, keys).values())
        for row, payment in decrypt_intact(partial(interbank_store.decrypt_payments, vault), rows):
            if payment and (uetr := _derive_resend_uetr(payment[1])):
                yield _format_tombstone(uetr, row.key.bank)


def find_erased_transactions(
    connection: Connection, vault: Vault, messages: Iterable[Message], sender: int | None = None
) -> set[str]:
    """Return the derived UETRs of the messages without a UETR whose `TxId` has a tombstone.

    Call it after searching the stored messages, so that a concurrent erasure cannot hide both.
    `sender` is the bank that sent them, or None for the bank's own hub.
    """
    uetrs = (derive_transaction_uetr(item.content) for item in messages if lacks_uetr(item))
    uetr_by_text = {_format_tombstone(uetr, sender): uetr for uetr in uetrs if uetr}
    return {uetr_by_text[text] for text in find_tombstones(connection, vault, uetr_by_text)}


def _list_keys(connection: Connection, kind: str, subject: DataSubject) -> list[bytes]:
    shared_keys = (key for record_kind, key in subject.records if record_kind == kind)
    return sorted({*find_linked_records(connection, kind, subject.ids), *shared_keys})


def _derive_resend_uetr(message: Message) -> str | None:
    return None if lacks_uetr(message) else derive_transaction_uetr(message.content)


def _format_tombstone(derived_uetr: str, sender: int | None) -> str:
    return f"txid/{'hub' if sender is None else sender}/{derived_uetr}"
