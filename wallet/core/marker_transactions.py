"""Marker transactions, which use up a payment id on the ledger without moving money, so that no
payment can be made under that id.

A marker is a transfer from an account to itself. The ledger orders it, consumes its id and rejects
it with SAME_ACCOUNT. A marker therefore competes with a payment for the same id, and at most one of
them gets it. Its `payload_root` is a note that records why the id was used.
"""

from typing import Final

from tallystick.network.proofs.payment_refs import is_marker
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import Transaction, Transfer
from tallystick.wallet.core.tx_builder import Terms, build_envelope

REJECTION_PREFIX: Final = b"refused:"
"""The start of the note of a marker that records a rejection. The reason code follows."""
UETR_ASSIGNMENT_NOTES: Final = (
    b"refused:AM05".ljust(31, b"\0") + b"\1",
    b"refused:AM05".ljust(32, b"\xff"),
)
"""The first and the last note in which a UETR follows the reason code. See `is_uetr_assignment`."""
FORMER_ACCOUNT_PREFIX: Final = b"paid-before:"
"""The start of the note of a marker that records a gateway's former account, which follows."""
_FORMER_ACCOUNT_ID: Final = Tag(b"tallystick/iso/former-account")


def derive_former_account_id(owner: AccountId, number: int) -> PaymentId:
    """Return the id of the marker in `owner` for a gateway's former account, counted from 0."""
    return PaymentId(_FORMER_ACCOUNT_ID.hash(owner + number.to_bytes(4)))


def is_uetr_assignment(note: bytes) -> bool:
    """Return whether a marker assigns a `TxId` to a UETR. It uses up the id that the payment would
    have without that UETR, and rejects no payment.
    """
    return UETR_ASSIGNMENT_NOTES[0] <= note <= UETR_ASSIGNMENT_NOTES[1]


def parse_rejection_code(id_: bytes, note: bytes | None) -> str | None:
    """Return the ISO 20022 reason code with which a marker rejects the payment that has its id, or
    None if it rejects none. The id of every gateway payment is derived from a UETR.
    """
    if note is None or not note.startswith(REJECTION_PREFIX) or parse_uetr_id(id_) is None:
        return None
    if is_uetr_assignment(note):
        return None
    return note.removeprefix(REJECTION_PREFIX)[:4].rstrip(b"\0").decode(errors="replace") or None


def build_marker(
    terms: Terms,
    *,
    account: AccountId,
    id_: PaymentId,
    note: bytes,
    asset: str,
    amount_minor: int,
    now_ms: int,
    valid_for_ms: int | None = None,
) -> Transfer:
    """Build an unsigned marker transaction with a 32-byte note."""
    envelope = build_envelope(terms, account, id_, now_ms, valid_for_ms, note)
    return Transfer(*envelope, creditor=account, asset=asset, amount_minor=amount_minor)


def get_marker_note(transaction: Transaction) -> bytes:
    """Return the note of a marker, or empty bytes for any other transaction."""
    return transaction.payload_root if is_marker(transaction) else b""
