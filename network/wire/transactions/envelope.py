"""The field types and the envelope that all transaction types share."""

from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.ids import AccountId, NodeId, PaymentId

Bytes16 = Annotated[bytes, Meta(min_length=16, max_length=16)]
Bytes20 = Annotated[AccountId, Meta(min_length=20, max_length=20)]
Bytes32 = Annotated[bytes, Meta(min_length=32, max_length=32)]
IdBytes = Annotated[PaymentId, Meta(min_length=32, max_length=32)]
KeyBytes = Annotated[bytes, Meta(min_length=33, max_length=33)]
SignatureBytes = Annotated[bytes, Meta(min_length=64, max_length=64)]
AssetCode = Annotated[
    str, Meta(min_length=3, max_length=bounds.ASSET_CODE_LENGTH_MAX, pattern=r"\A[A-Z][A-Z0-9]+\Z")
]
"""An asset code. The pattern ends in `\\\\Z`, because `$` would allow a trailing newline."""
Amount = Annotated[int, Meta(ge=1, le=bounds.AMOUNT_MINOR_MAX)]
TimeMs = Annotated[int, Meta(ge=0, le=bounds.TIME_MS_MAX)]
Chain = Annotated[int, Meta(ge=1, lt=2**52)]
Lane = Annotated[int, Meta(ge=0, lt=2**16)]
Height = Annotated[int, Meta(ge=0, le=2**63 - 1)]
MemberId = Annotated[NodeId, Meta(ge=0, le=bounds.MEMBER_ID_MAX)]

NO_ACCOUNT = AccountId(bytes(20))
"""The value of an optional account field that names no account."""

SUITE_SECP256K1_EIP712 = 0
"""The signature suite for a 64-byte low-s r‖s over the EIP-712 digest, with a compressed key."""


class Witness(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A signature on a transaction, with the public key that verifies it."""

    suite: Annotated[int, Meta(ge=0, lt=256)]
    key: KeyBytes
    signature: SignatureBytes


Witnesses = Annotated[tuple[Witness, ...], Meta(max_length=bounds.WITNESSES_PARSED_MAX)]


class Envelope(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The fields that every transaction starts with. Every transaction ends with `witnesses`."""

    chain: Chain
    """The network's chain id; see `tallystick.network.wire.genesis.chain_of`."""
    lane: Lane
    account: Bytes20
    """The sending account, whose keys sign the transaction."""
    id: IdBytes
    """The idempotency key, chosen by the sender and unique per account."""
    valid_until_ms: TimeMs
    """The latest block time at which the transaction can be ordered."""
    payload_root: Bytes32
    """A commitment to off-ledger data, such as an ISO 20022 message. All zeros if there is none."""
