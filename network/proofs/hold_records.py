"""State records for payments held for manual review, and for signed statements about payments.

Such a statement (an attestation) comes from an approved service, for example with a fraud score.

A held payment's key starts with the payer's bank, so a bank's reviewers find only their own cases.
Reviewers are listed in
`tallystick.network.proofs.governance_records.AppointmentRecord`. Their decisions
are applied in `tallystick.contracts.holds`.
"""

from typing import Annotated, Any, Final, Literal

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.transactions import Amount, Bytes20, Bytes32, KeyBytes, TimeMs

WAITING: Final = b"waiting/"
ATTESTED: Final = b"attested/"


DuePosition = tuple[TimeMs, U64]
"""A record's position in the expiry index: the start of its time slot, and its number there."""


class FirstApproval(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The reviewer's account and signing keys in a payment's first of two approvals."""

    account: Bytes20
    keys: Annotated[tuple[KeyBytes, ...], Meta(max_length=bounds.SIGNATURES_MAX)]


class WaitingRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of a held payment, which is deleted when the payment is resolved.

    Its key is `waiting/` ‖ payer's bank (u32) ‖ digest.
    """

    format: Literal[1, 2]
    status: Annotated[int, Meta(ge=4, le=5)]
    reason: Annotated[int, Meta(ge=100, lt=65536)]
    """The `RejectReason` number that explains the hold."""
    held_minor: Amount
    """The amount reserved from the payer's balance."""
    payment: Annotated[bytes, Meta(max_length=bounds.TRANSACTION_BYTES_MAX)]
    """The encoded payment, including its signatures."""
    let_go: Annotated[tuple[FirstApproval, ...], Meta(max_length=1)] = ()


class WaitingRecord2(WaitingRecord, frozen=True):
    """The record of a payment that was held at level 4 or later, which the expiry index lists."""

    due: DuePosition = (0, 0)


class AttestedRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of an approved service's statement about a payment, such as a fraud score.

    Its key is `attested/` ‖ service's account ‖ payment digest. It is deleted some time after
    `until_ms`.
    """

    format: Literal[1]
    subject: Annotated[int, Meta(ge=1, lt=2**16)]
    value: U64
    basis: Bytes32
    until_ms: TimeMs


WAITING_RECORD: Final = Codec(WaitingRecord, bytes_max=bounds.TRANSACTION_BYTES_MAX + 1_024)
_WAITING_RECORD_2: Final = Codec(WaitingRecord2, WAITING_RECORD.bytes_max)
ATTESTED_RECORD: Final = Codec(AttestedRecord, bytes_max=128)


def select_held_payment_codec(value: bytes) -> Codec[Any]:
    """Return the codec for an encoded record of a held payment, in either format."""
    return _WAITING_RECORD_2 if value[1:2] == b"\x02" else WAITING_RECORD


def held_payment_key(participant: int, digest: bytes) -> bytes:
    """Return the state key of a held payment. `participant` is the payer's bank."""
    return WAITING + participant.to_bytes(4, "big") + digest


def attestation_key(service: bytes, digest: bytes) -> bytes:
    """Return the state key of the attestation that a service's account gave for a payment."""
    return ATTESTED + service + digest
