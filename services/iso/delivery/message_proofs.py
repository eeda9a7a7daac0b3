"""Builds proofs for a third party: of a settled payment's message, and of a rejection."""

from collections.abc import Sequence

from sqlalchemy import select

from tallystick.network.iso20022.message_proof import MessageProof, build_message_proof
from tallystick.network.proofs.receipts import Receipt, Status, strip_findings
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.screening.requests import list_gateway_accounts
from tallystick.services.database.blocks.receipts import build_receipt_at
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import id_suffixes
from tallystick.services.iso.interbank.envelope import AnnouncedPayment
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.interbank_store import Key, Row, Side
from tallystick.services.personal_data.vault import Vault

_ID_UNUSED_REASONS = RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS, RejectReason.ID_TAKEN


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


def prove_rejection(snapshot: ReadSnapshot, ids: Sequence[bytes]) -> Receipt:
    """Return the receipt of the failed transaction with which the gateway used a payment's id.

    Raises:
        Refused: NOT_FOUND unless every one of `ids` that the gateway has used has failed.
    """
    payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
    query = (
        select(payments.id, payments.payer, payments.status, payments.position)
        .join(snapshot.tables.accounts, accounts.number == payments.payer)
        .where(payments.id_end.in_(id_suffixes(ids)), payments.id.in_(ids))
        .where(accounts.account.in_(list_gateway_accounts(snapshot.connection)))
        .where(payments.reason.not_in([reason.number for reason in _ID_UNUSED_REASONS]))
    )
    rows = snapshot.connection.execute(query.order_by(payments.position)).all()
    latest = {(row.id, row.payer): row.status for row in rows}
    has_settled = any(row.status == Status.SETTLED for row in rows)
    if not rows or has_settled or not {*latest.values()} <= {Status.REJECTED, Status.EXPIRED}:
        raise Refused(
            RejectReason.NOT_FOUND, "the books show no rejected outgoing payment with this id"
        )
    return strip_findings(build_receipt_at(snapshot.connection, decode_position(rows[-1].position)))


def find_stored_messages(snapshot: ReadSnapshot, ids: Sequence[bytes]) -> list[Row]:
    """Return the stored messages with these ids, for all banks and both directions."""
    banks = [bank.id for bank in snapshot.banks]
    keys = [Key(side, bank, id_) for id_ in ids for side in Side for bank in banks]
    return list(interbank_store.fetch_rows(snapshot.connection, keys).values())
