"""Builds a proof, for a third party, of the message that two banks exchanged for a payment."""

from collections.abc import Sequence

from sqlalchemy import select

from tallystick.network.iso20022.message_proof import MessageProof, build_message_proof
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.database.cursor import decode_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.index.block_store.receipts import build_receipt_at
from tallystick.services.iso.interbank.envelope import AnnouncedPayment
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.interbank_store import Key, Row, Side
from tallystick.services.personal_data.vault import Vault


def prove(snapshot: ReadSnapshot, vault: Vault, ids: Sequence[bytes]) -> MessageProof:
    """Build a proof of which ISO 20022 message a settled payment was for.

    `ids` are 32-byte candidate payment ids. The first that has a message and has settled is used.

    Raises:
        Refused: NOT_FOUND if there is no such payment.
    """
    for row in find_stored_messages(snapshot, ids):
        payments = snapshot.tables.payments.c
        settled_query = select(payments.position).where(
            payments.request == row.root,
            payments.id == row.key.id,
            payments.status == int(Status.SETTLED),
        )
        position = snapshot.connection.execute(settled_query).scalar()
        if position is None:
            continue
        (message,) = interbank_store.decrypt_messages(vault, [row])
        if not isinstance(message, AnnouncedPayment):
            raise Refused(
                RejectReason.NOT_FOUND,
                "the message is unreadable because the personal data of someone named in it "
                "has been erased",
            )
        receipt = build_receipt_at(snapshot.connection, decode_position(position))
        return build_message_proof(message.document, message.salt, receipt)
    raise Refused(
        RejectReason.NOT_FOUND,
        "this gateway has no interbank message for a settled payment with this id",
    )


def find_stored_messages(snapshot: ReadSnapshot, ids: Sequence[bytes]) -> list[Row]:
    """Return the stored messages with these ids, for all banks and both directions."""
    banks = [bank.id for bank in snapshot.banks]
    keys = [Key(side, bank, id_) for id_ in ids for side in Side for bank in banks]
    return list(interbank_store.fetch_rows(snapshot.connection, keys).values())
