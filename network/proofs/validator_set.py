"""The validator set of an epoch, with its keys and quorum size.

The genesis document defines epoch 0, and the last block of each epoch commits to the next set.
Duplicate ids or vote keys are rejected, because they would let one validator count twice.
Certificates are verified in `tallystick.network.proofs.quorum_certificates`.
"""

from dataclasses import dataclass, field

from tallystick.network.proofs.quorum_certificates import (
    max_byzantine_faults,
    max_crash_faults,
    pbft_quorum_size,
    raft_quorum_size,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import EngineName, Genesis
from tallystick.network.wire.ids import Epoch, NodeId
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.reason_codes import RejectReason


@dataclass(frozen=True, slots=True)
class MemberSet:
    """The validator set of one epoch, with its quorum size and fault tolerance."""

    epoch: Epoch
    vote_keys: dict[NodeId, bytes]
    """Each validator's 32-byte Ed25519 public key. Do not modify."""
    engine: EngineName = "pbft"
    checkpoint_keys: dict[NodeId, bytes] = field(default_factory=dict)
    """Each validator's 48-byte BLS12-381 key, or empty without checkpoints. Do not modify."""
    ids: tuple[NodeId, ...] = field(init=False)
    """The validator ids in ascending order."""
    quorum: int = field(init=False)
    """The number of votes in a quorum: ⌈2n/3⌉ under PBFT, or a majority under Raft."""
    faults: int = field(init=False)
    """The faults tolerated: ⌊(n-1)/3⌋ Byzantine under PBFT, or ⌊(n-1)/2⌋ crashes under Raft."""

    def __post_init__(self) -> None:
        if not self.vote_keys:
            raise Refused(RejectReason.BAD_FIELD, "the validator set is empty")
        if len(set(self.vote_keys.values())) != len(self.vote_keys):
            raise Refused(RejectReason.BAD_FIELD, "two members share a vote key")
        object.__setattr__(self, "ids", tuple(sorted(self.vote_keys)))
        count = len(self.vote_keys)
        if self.engine == "pbft":
            quorum = pbft_quorum_size(count)
            faults = max_byzantine_faults(count)
        else:
            quorum = raft_quorum_size(count)
            faults = max_crash_faults(count)
        object.__setattr__(self, "quorum", quorum)
        object.__setattr__(self, "faults", faults)

    @classmethod
    def from_genesis(cls, genesis: Genesis) -> "MemberSet":
        """Build the validator set of epoch 0. Raises `Refused(BAD_FIELD)` if it is invalid."""
        vote_keys = {member.id: member.vote_key for member in genesis.members}
        if len(vote_keys) != len(genesis.members):
            raise Refused(RejectReason.BAD_FIELD, "two members share an id")
        checkpoint_keys = {entry.member: entry.key for entry in genesis.checkpoint_keys}
        return cls(Epoch(0), vote_keys, genesis.engine, checkpoint_keys)

    @classmethod
    def of(cls, members: EpochMembers, engine: EngineName) -> "MemberSet":
        """Build a later epoch's validator set. Raises `Refused(BAD_FIELD)` if it is invalid."""
        vote_keys = {member.id: member.vote_key for member in members.members}
        if len(vote_keys) != len(members.members):
            raise Refused(RejectReason.BAD_FIELD, "two members share an id")
        checkpoint_keys = dict(zip(vote_keys, members.checkpoint_keys, strict=False))
        return cls(Epoch(members.epoch), vote_keys, engine, checkpoint_keys)

    def __contains__(self, node: object) -> bool:
        return node in self.vote_keys

    def __len__(self) -> int:
        return len(self.vote_keys)
