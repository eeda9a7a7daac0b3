"""Defines `Reference` separately, so that errors and outcomes can both use it without importing
each other.
"""

from dataclasses import dataclass

from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest


@dataclass(frozen=True, slots=True)
class Reference:
    """The identifiers of a submitted transaction.

    Attributes:
        account: The account that sent the transaction.
        id: Its idempotency key.
        digest: The EIP-712 hash that was signed. Empty if unknown.
        body_id: The hash of the signed bytes, including the signatures. Empty if unknown.
    """

    account: AccountId
    id: PaymentId
    digest: TxDigest
    body_id: BodyId

    __repr__ = format_repr
