"""Checks incoming messages against those that the two banks have exchanged before."""

from collections.abc import Mapping, Sequence
from typing import Final

from sqlalchemy import Connection

from tallystick.network.iso20022.messages import Message
from tallystick.network.wire.digest import ZERO
from tallystick.services.compliance.screening.credit_legs import read_credit_legs
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, Notice, RejectedMessage
from tallystick.services.iso.interbank.message_validation import build_rejection
from tallystick.services.iso.messages.message_ids import get_uetr
from tallystick.services.iso.messages.transaction_ids import derive_transaction_uetr, lacks_uetr
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.erased_transactions import find_erased_transactions
from tallystick.services.iso.store.interbank_store import Key, Side, State
from tallystick.services.iso.store.message_index import find_payments_with_uetr
from tallystick.services.personal_data.vault import Vault

NOT_INDEXED: Final = "the gateway is still indexing its stored messages; retry later"
REPEATED_TRANSACTION: Final = (
    "The payee's bank has received this TxId with a UETR. Do not pay again. Request the status of "
    "that UETR with a pacs.028."
)


def reject_repeated_transactions(
    connection: Connection,
    vault: Vault,
    sender: int,
    payments: Sequence[tuple[AnnouncedPayment, Message]],
) -> dict[bytes, RejectedMessage]:
    """Reject payments without a UETR whose `TxId` the same bank has sent with one.

    The payer's gateway cannot detect them if an earlier release paid and its store was then lost.
    """
    messages = [message for _, message in payments]
    stored = find_payments_with_uetr(connection, vault, PASSED, messages)
    used_uetrs = {
        derive_transaction_uetr(message.content)
        for key, message in (stored or {}).items()
        if interbank_store.decode_key(key).bank == sender
    }
    used_uetrs.update(find_erased_transactions(connection, vault, messages, sender))
    reason = ("", NOT_INDEXED) if stored is None else ("AM05", REPEATED_TRANSACTION)
    return {
        item.payment: build_rejection(item.payment, *reason)
        for item, message in payments
        if lacks_uetr(message) and (stored is None or get_uetr(message) in used_uetrs)
    }


def reject_unsettled_notices(
    snapshot: ReadSnapshot, sender: int, own_bank: int, notices: Sequence[Notice]
) -> dict[bytes, RejectedMessage]:
    """Reject notices about payments that have not settled between the two banks.

    A recall refers to a payment from the sender, and its response (camt.029) to a payment to it.
    The reply is the same whether or not the hub has the payment, so it cannot reveal a hit.
    """
    payment_keys = [_derive_payment_key(sender, notice) for notice in notices]
    stored_rows = interbank_store.fetch_rows(snapshot.connection, payment_keys)
    rejections = {}
    for notice, key in zip(notices, payment_keys, strict=True):
        row = stored_rows.get(key)
        if row is None and key.side is Side.SENT:  # a restore may have lost the message
            has_id = snapshot.tables.payments.c.id_end == id_suffix(key.id)
            legs = read_credit_legs(snapshot, sender, has_id)
            if any((leg.id, leg.payer_bank) == (key.id, own_bank) for leg in legs):
                continue
        if row is None or row.root == ZERO:
            rejections[bytes(notice.notice)] = build_rejection(
                notice.notice, "NOOR", "no such payment was exchanged between the two banks"
            )
        elif row.state not in (State.WITHHELD, State.QUEUED, State.ENDED):
            rejections[bytes(notice.notice)] = build_rejection(
                notice.notice, "", "the original payment has not settled yet"
            )
    return rejections


def find_early_recalls(
    connection: Connection, messages: Mapping[Key, AnnouncedPayment | Notice]
) -> dict[Key, bool]:
    """Return the recalls whose payments the hub lacks, each with whether it may still get it."""
    payment_keys = {
        key: _derive_payment_key(key.bank, message)
        for key, message in messages.items()
        if isinstance(message, Notice) and message.name.startswith("camt.056")
    }
    rows = interbank_store.fetch_rows(connection, list(payment_keys.values()))
    return {
        key: row is not None and row.until_ms is not None
        for key, payment_key in payment_keys.items()
        if (row := rows.get(payment_key)) is None or row.state is not State.ENDED
    }


def _derive_payment_key(sender: int, notice: Notice) -> Key:
    side = Side.SENT if notice.name.startswith("camt.029") else Side.RECEIVED
    return Key(side, sender, notice.about)
