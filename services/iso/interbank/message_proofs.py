"""Finds the message that our hub shares with another bank's for a payment, and proves it to a third party."""

from collections.abc import Sequence

from sqlalchemy import select

from tallystick.network.iso20022.message_proof import MessageProof, proof_of
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.block_store.receipts import receipt_at
from tallystick.services.books.cursor import place_at
from tallystick.services.books.read_snapshot import Look
from tallystick.services.iso.interbank import store
from tallystick.services.iso.interbank.envelope import Passed
from tallystick.services.iso.interbank.store import Key, Row, Side
from tallystick.services.personal_data.vault import Vault


def prove(look: Look, vault: Vault, ids: Sequence[bytes]) -> MessageProof:
    """The proof for the first of these payments that has a message here and has settled. `ids`: 32 bytes each. `Refused(NOT_FOUND)` if none has."""
    for row in _rows(look, ids):
        payments = look.tables.payments.c
        settled = select(payments.position).where(
            payments.request == row.root,
            payments.id == row.key.id,
            payments.status == int(Status.SETTLED),
        )
        position = look.connection.execute(settled).scalar()
        if position is None:
            continue
        (message,) = store.unsealed(vault, [row])
        if not isinstance(message, Passed):
            raise Refused(
                RejectReason.NOT_FOUND, "somebody whom this message concerns has been erased"
            )
        receipt = receipt_at(look.connection, place_at(position))
        return proof_of(message.document, message.salt, receipt)
    raise Refused(
        RejectReason.NOT_FOUND,
        "this hub shares no message for a settled payment of this id with another bank",
    )


def _rows(look: Look, ids: Sequence[bytes]) -> list[Row]:
    """What is kept under these ids, whichever bank it is shared with."""
    banks = [bank.id for bank in look.genesis.participants]
    keys = [Key(side, bank, id_) for id_ in ids for side in Side for bank in banks]
    return list(store.found(look.connection, keys).values())
