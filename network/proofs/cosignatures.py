"""Validators' signatures on statements about the final ledger.

On a confidential network they replace the proofs whose sibling hashes describe other banks. Among
f+1 signers at least one is honest, and derived the statement from its own ledger.

A validator signs statements with a read key, which its vote key certifies once per epoch. Reads
therefore never wait for an HSM, and never compete with votes for it.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct

from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import require_proof
from tallystick.network.wire import bounds
from tallystick.network.wire.ids import Epoch, NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.transactions import Bytes32, SignatureBytes
from tallystick.network.wire.vote_signing import build_read_key_message

_verify_read_key: Final[Callable[[bytes, bytes, bytes], bool]] = lru_cache(256)(verify_vote)


class Cosignature(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One validator's signature on a statement."""

    signer: Annotated[NodeId, Meta(ge=0, lt=2**16)]
    epoch: Annotated[Epoch, Meta(ge=0, le=2**63 - 1)]
    """The signer's current epoch, which may be later than that of the block in the statement."""
    read_key: Bytes32
    key_signature: SignatureBytes
    """The vote key's signature of `read_key` for `epoch`."""
    signature: SignatureBytes
    """The read key's signature of the statement."""


Cosignatures: TypeAlias = Annotated[tuple[Cosignature, ...], Meta(max_length=bounds.MEMBERS_MAX)]


def check_cosignature(
    cosignature: Cosignature, statement: bytes, chain: int, lane: int, members: MemberSet
) -> None:
    """Raise `Refused(BAD_PROOF)` unless a validator of `members` signed `statement` in their epoch.

    For a live read, `members` must be the newest known validator set, because retired keys may have
    leaked.
    """
    signer = cosignature.signer
    require_proof(
        cosignature.epoch == members.epoch,
        f"validator {signer} signed in epoch {cosignature.epoch}, not in epoch {members.epoch}",
    )
    require_proof(signer in members, f"signer {signer} is not a validator")
    key_message = build_read_key_message(chain, lane, members.epoch, cosignature.read_key)
    require_proof(
        _verify_read_key(members.vote_keys[signer], key_message, cosignature.key_signature)
        and verify_vote(cosignature.read_key, statement, cosignature.signature),
        f"the signature of validator {signer} is not valid",
    )


def check_cosignatures(
    cosignatures: Sequence[Cosignature],
    statement: bytes,
    chain: int,
    lane: int,
    members: MemberSet,
    needed: int,
) -> None:
    """Raise `Refused(BAD_PROOF)` unless `needed` distinct validators signed `statement`.

    Every signature must be valid, and they must be sorted by signer. A live read needs
    `members.faults + 1`, and a file for third parties needs `members.quorum`.
    """
    signers = [cosignature.signer for cosignature in cosignatures]
    require_proof(signers == sorted(set(signers)), "signers are not distinct and sorted")
    require_proof(
        len(signers) >= needed, f"{len(signers)} validators signed, but {needed} are required"
    )
    for cosignature in cosignatures:
        check_cosignature(cosignature, statement, chain, lane, members)
