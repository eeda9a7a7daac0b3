"""Wire formats of the validator set: validators, their keys and pre-approved replacement ids.

`Result.next_epoch` is the digest of these bytes. The genesis document defines the set for epoch 0,
and the last block of each epoch commits to the next set. Quorum sizes are in
`tallystick.network.proofs.validator_set`, and the rules for changing the set are in
`tallystick.contracts.membership`.
"""

from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.wire import bls, bounds
from tallystick.network.wire.blocks import U64, Hash
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import NodeId, ParticipantId

Name = Annotated[str, Meta(min_length=1, max_length=64)]
MemberId = Annotated[NodeId, Meta(ge=0, lt=2**16)]
Participant = Annotated[ParticipantId, Meta(ge=0, lt=2**32)]
BlsKey = Annotated[bytes, Meta(min_length=bls.KEY_BYTES, max_length=bls.KEY_BYTES)]
"""A BLS12-381 public key in G1."""
BlsSignature = Annotated[
    bytes, Meta(min_length=bls.SIGNATURE_BYTES, max_length=bls.SIGNATURE_BYTES)
]

_MEMBERS = Tag(b"tallystick/members")


class MemberEntry(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A validator's id, name, participant and public keys."""

    id: MemberId
    name: Name
    participant: Participant
    vote_key: Hash
    """The validator's Ed25519 public key."""
    tls_key_hash: Hash
    """The SHA-256 of the TLS key's SubjectPublicKeyInfo. The key is pinned, not the certificate."""


class CheckpointKey(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A validator's BLS checkpoint key, from the genesis document or the transaction that added
    it.
    """

    member: MemberId
    key: BlsKey
    possession: BlsSignature
    """The proof of possession, a signature of the key by its own secret. It prevents rogue-key
    attacks.
    """


class SpareEntry(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An unused validator id that is reserved for a bank, so that the bank can replace its
    validator once without the other banks' approval.
    """

    id: MemberId
    participant: Participant


class EpochMembers(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The validator set of one epoch, sorted by id."""

    epoch: U64
    members: Annotated[tuple[MemberEntry, ...], Meta(min_length=1, max_length=bounds.MEMBERS_MAX)]
    checkpoint_keys: Annotated[tuple[BlsKey, ...], Meta(max_length=bounds.MEMBERS_MAX)] = ()
    """One key per validator, in the same order, or empty if the network has no checkpoints.

    Each key's proof of possession was verified when the validator joined.
    """


EPOCH_MEMBERS = Codec(EpochMembers, bytes_max=64 * 1024)
"""The codec for validator sets. 64 validators with the longest names need about 26,000 bytes."""


def members_digest(members: EpochMembers) -> bytes:
    """Return the 32-byte digest with which an epoch's last block commits to the next validator set.

    The block stores it in `Result.next_epoch`.
    """
    return _MEMBERS.hash(EPOCH_MEMBERS.encode(members))


def find_member_count_error(engine: str, count: int) -> str | None:
    """Return an error message if `count` is not a valid number of validators, else None.

    PBFT requires one validator or at least four. Two or three tolerate no Byzantine fault, and two
    do not even tolerate a crash.
    """
    if count > bounds.MEMBERS_MAX:
        return f"{count} validators exceed the maximum of {bounds.MEMBERS_MAX}"
    if count < 1 or (engine == "pbft" and 1 < count < bounds.MEMBERS_BFT_MIN):
        return f"cannot run with {count} validators: use one, or at least {bounds.MEMBERS_BFT_MIN}"
    return None
