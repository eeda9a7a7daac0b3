"""The names of refunds: every program of a payee makes the same ones, so that nothing is given back twice.

Refunds of one payment stand in numbered places. Each also names the payment, and 12 bytes that stand for the payee's own name of it.
Not here: that refunds never add up to more than the payment (`wallet.payment_requests.request_payer`).
"""

import hmac
from typing import Final

import msgspec

from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import PaymentId

_REFUND: Final = Tag(b"tallystick/refund")
LABEL_BYTES: Final = 12


def refund_id(height: int, index: int, number: int) -> PaymentId:
    """The id of refund number 0, 1, … of the payment at this place."""
    return PaymentId(_REFUND.hash(msgspec.msgpack.encode((height, index, number))))


def refund_label(place: str, name: str, secret: bytes) -> bytes:
    """What stands on the ledger for a refund's name; nobody guesses it without the request's secret. Zeros for no name."""
    if not name:
        return bytes(LABEL_BYTES)
    return hmac.digest(secret, f"{place} {name}".encode(), "sha256")[:LABEL_BYTES]
