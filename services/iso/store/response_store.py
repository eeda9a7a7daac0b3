"""Finds the responses to a payment's recalls, whose ids begin with a digest of the payment's id."""

from typing import Final

from sqlalchemy import Connection, select

from tallystick.network.wire.digest import Tag
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.iso.store.interbank_store import Key, Row, decode_row

RESPONSES_MAX: Final = 100
"""Maximum number of responses read for one payment. A recall normally gets one or two."""
_PREFIX: Final = Tag(b"tallystick/iso/recall-response")


def derive_response_id(payment: bytes, key: bytes) -> bytes:
    """Return the id of the notice that carries the camt.029 with this key."""
    return _PREFIX.hash(payment)[:16] + key[16:]


def read_recall_responses(connection: Connection, payment: Key) -> list[Row]:
    """Return the responses about a payment id that were sent to, or received from, a bank."""
    first = Key(payment.side, payment.bank, derive_response_id(payment.id, b"")).raw
    query = select(PASSED).where(PASSED.c.key.between(first, first + b"\xff" * 16))
    return [decode_row(row) for row in connection.execute(query.limit(RESPONSES_MAX))]
