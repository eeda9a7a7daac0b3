"""Signed transactions. Their bytes never change, so they can be sent any number of times."""

from dataclasses import dataclass

from tallystick.network.proofs.hex_repr import readable
from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import MovesMoney, Transaction
from tallystick.network.wire.transactions.codec import body_id, decode, encode
from tallystick.wallet.core.outcomes import Reference
from tallystick.wallet.errors import own_errors


@dataclass(frozen=True, slots=True)
class Signed:
    """One transaction's bytes with its names."""

    raw: bytes
    reference: Reference
    valid_until_ms: int
    asset: str
    """Empty for a transaction that moves nothing."""

    __repr__ = readable


@own_errors
def names_of(transaction: Transaction, digester: Digester) -> Reference:
    """The names of a transaction, signed or not. `Refused` out of bounds, or for another network."""
    if transaction.chain != digester.domain.chain:
        raise Refused(RejectReason.WRONG_CHAIN)
    raw = encode(transaction)
    sound = decode(raw)
    return Reference(sound.account, sound.id, digester.digest(sound), body_id(raw))


@own_errors
def seal(transaction: Transaction, digester: Digester) -> Signed:
    """Encode a signed transaction. `Refused` without a signature, out of bounds, or for another network."""
    if not transaction.witnesses:
        raise Refused(RejectReason.NO_SIGNATURE)
    if transaction.chain != digester.domain.chain:
        raise Refused(RejectReason.WRONG_CHAIN)
    raw = encode(transaction)
    sound = decode(raw)
    names = Reference(sound.account, sound.id, digester.digest(sound), body_id(raw))
    return Signed(
        raw, names, sound.valid_until_ms, sound.asset if isinstance(sound, MovesMoney) else ""
    )


@own_errors
def unseal(raw: bytes, digester: Digester) -> Signed:
    """As `seal`, for the bytes of a signed transaction."""
    return seal(decode(raw), digester)
