"""Quorum certificates over a block hash: ⌈2n/3⌉ validators under PBFT, or a majority under Raft.

All votes in a certificate have the same view, phase and block hash; votes from different views are
never combined. Votes also sign the parent's hash, so a certificate for height h also certifies
every uncommitted ancestor.
"""

from collections.abc import Callable, Mapping
from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import SignatureBytes
from tallystick.network.wire.vote_signing import Phase, vote_message

Verify = Callable[[bytes, bytes, bytes], bool]
"""A signature check: (public key, message, signature) → valid. Production uses `verify_vote`."""


def pbft_quorum_size(validator_count: int) -> int:
    """Return the PBFT quorum size, ⌈2n/3⌉.

    Any two quorums share an honest validator if at most f = ⌊(n-1)/3⌋ are faulty. The usual 2f+1 is
    too small for n = 5.
    """
    return -(-2 * validator_count // 3)


def max_byzantine_faults(validator_count: int) -> int:
    """Return the number of Byzantine validators that PBFT tolerates, ⌊(n-1)/3⌋."""
    return (validator_count - 1) // 3


def raft_quorum_size(validator_count: int) -> int:
    """Return the Raft quorum size, ⌊n/2⌋ + 1. Any two majorities overlap, which suffices for
    crashes.
    """
    return validator_count // 2 + 1


def max_crash_faults(validator_count: int) -> int:
    """Return the number of crashed validators that Raft tolerates, ⌊(n-1)/2⌋."""
    return (validator_count - 1) // 2


class CertVote(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    signer: Annotated[NodeId, Meta(ge=0, lt=2**16)]
    signature: SignatureBytes


class Certificate(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A quorum certificate: votes for one block hash in one view and phase, sorted by signer."""

    phase: Annotated[int, Meta(ge=1, le=2)]
    epoch: Annotated[Epoch, Meta(ge=0, le=2**63 - 1)]
    view: Annotated[View, Meta(ge=0, le=2**63 - 1)]
    height: Annotated[Height, Meta(ge=0, le=2**63 - 1)]
    link: Annotated[Link, Meta(min_length=32, max_length=32)]
    parent_link: Annotated[Link, Meta(min_length=32, max_length=32)]
    votes: Annotated[tuple[CertVote, ...], Meta(min_length=1, max_length=64)]

    @property
    def rank(self) -> tuple[int, int]:
        """The sort key (view, height), which selects the highest certificate in a view change."""
        return self.view, self.height

    @property
    def commits(self) -> bool:
        return self.phase == Phase.COMMIT


def check_certificate(
    certificate: Certificate,
    chain: int,
    lane: int,
    vote_keys: Mapping[NodeId, bytes],
    verify: Verify,
    quorum: int,
) -> None:
    """Raise `Refused(BAD_CERTIFICATE)` unless a quorum of distinct validators signed validly.

    Every signature must be valid. `vote_keys` maps each validator of `certificate.epoch` to its
    32-byte Ed25519 key, and `quorum` is the required number of votes (`MemberSet.quorum`).
    """
    signers = [vote.signer for vote in certificate.votes]
    if signers != sorted(set(signers)):
        raise Refused(RejectReason.BAD_CERTIFICATE, "signers are not distinct and sorted")
    if len(signers) < quorum:
        raise Refused(RejectReason.BAD_CERTIFICATE, "fewer votes than a quorum")
    message = vote_message(
        chain,
        lane,
        certificate.epoch,
        certificate.view,
        certificate.height,
        Phase(certificate.phase),
        certificate.link,
        certificate.parent_link,
    )
    for vote in certificate.votes:
        key = vote_keys.get(vote.signer)
        if key is None:
            raise Refused(RejectReason.BAD_CERTIFICATE, f"signer {vote.signer} is not a member")
        if not verify(key, message, vote.signature):
            raise Refused(
                RejectReason.BAD_CERTIFICATE,
                f"the signature of member {vote.signer} is not genuine",
            )
