"""The names of one submitted transaction. Both errors and outcomes carry them, and neither knows the other."""

from dataclasses import dataclass

from tallystick.network.proofs.hex_repr import readable
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest


@dataclass(frozen=True, slots=True)
class Reference:
    """The names of one submitted transaction."""

    account: AccountId
    id: PaymentId
    digest: TxDigest
    body_id: BodyId

    __repr__ = readable
