"""Encoded signed transactions. Their bytes are immutable, so they can safely be resent any number
of times.
"""

from dataclasses import dataclass

from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import MovesMoney, Transaction
from tallystick.network.wire.transactions.codec import body_id, decode, encode
from tallystick.wallet.core.outcomes import Reference
from tallystick.wallet.errors import raises_sdk_errors


@dataclass(frozen=True, slots=True)
class Signed:
    """An encoded, signed transaction and its identifiers.

    Attributes:
        raw: The bytes that are sent to nodes.
        reference: The transaction's identifiers.
        valid_until_ms: The deadline for inclusion in a block, in Unix milliseconds.
    """

    raw: bytes
    reference: Reference
    valid_until_ms: int
    asset: str
    """The asset code, or an empty string if the transaction moves no money."""

    __repr__ = format_repr


@raises_sdk_errors
def build_reference(transaction: Transaction, digester: Digester) -> Reference:
    """Return the identifiers of a signed or unsigned transaction. Raises `NotSent` if it is invalid
    or for another network.
    """
    if transaction.chain != digester.domain.chain:
        raise Refused(RejectReason.WRONG_CHAIN)
    raw = encode(transaction)
    decoded = decode(raw)
    return Reference(decoded.account, decoded.id, digester.digest(decoded), body_id(raw))


@raises_sdk_errors
def encode_signed(transaction: Transaction, digester: Digester) -> Signed:
    """Encode a signed transaction. Raises `NotSent` if it is unsigned, invalid or for another
    network.
    """
    if not transaction.witnesses:
        raise Refused(RejectReason.NO_SIGNATURE)
    if transaction.chain != digester.domain.chain:
        raise Refused(RejectReason.WRONG_CHAIN)
    raw = encode(transaction)
    decoded = decode(raw)  # decoding validates the fields
    reference = Reference(decoded.account, decoded.id, digester.digest(decoded), body_id(raw))
    asset = decoded.asset if isinstance(decoded, MovesMoney) else ""
    return Signed(raw, reference, decoded.valid_until_ms, asset)


@raises_sdk_errors
def decode_signed(raw: bytes, digester: Digester) -> Signed:
    """Build a `Signed` from an encoded transaction, with the same checks as `seal`."""
    return encode_signed(decode(raw), digester)
