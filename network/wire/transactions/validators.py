"""The transaction types that change the validator set and the protocol level."""

from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import CheckpointKey, MemberEntry, SpareEntry
from tallystick.network.wire.text_checks import is_valid_name
from tallystick.network.wire.transactions.envelope import (
    Bytes32,
    MemberId,
    PublicEnvelope,
    SignatureBytes,
    TimeMs,
    Witnesses,
    is_ascending,
)


class ChangeMembers(PublicEnvelope, frozen=True, tag=4):
    """A transaction that adds or removes validators, effective from the next epoch.

    It is sent by the governor. It can also approve spare ids, with which banks can later replace
    their own validators.
    """

    leaving: Annotated[tuple[MemberId, ...], Meta(max_length=bounds.MEMBERS_CHANGED_MAX)]
    """The ids of the validators to remove, in ascending order."""
    joining: Annotated[tuple[MemberEntry, ...], Meta(max_length=bounds.MEMBERS_CHANGED_MAX)]
    """The validators to add, sorted by id."""
    spares: Annotated[tuple[SpareEntry, ...], Meta(max_length=bounds.MEMBERS_CHANGED_MAX)]
    """The spare ids to approve in addition to the existing ones, sorted by id."""
    checkpoint_keys: Annotated[
        tuple[CheckpointKey, ...], Meta(max_length=bounds.MEMBERS_CHANGED_MAX)
    ] = ()
    """One key per joining validator, in the same order. Not needed in a network without
    checkpoints.
    """
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        joining_ids = [entry.id for entry in self.joining]
        spare_ids = [spare.id for spare in self.spares]
        all_ids = [*self.leaving, *joining_ids, *spare_ids]
        if not all_ids:
            return "nobody leaves or joins, and no spare is approved"
        if not all(map(is_ascending, (self.leaving, joining_ids, spare_ids))):
            return "ids must ascend, each once"
        if len(set(all_ids)) < len(all_ids):
            return "an id stands in two lists"
        for entry in self.joining:
            if not is_valid_name(entry.name):
                return f"the name of member {entry.id} has characters that do not show"
        if max([*joining_ids, *spare_ids], default=0) > bounds.MEMBER_ID_MAX:
            return f"a member's id is at most {bounds.MEMBER_ID_MAX}"
        return _find_checkpoint_keys_error(self.checkpoint_keys, joining_ids)


class ActivateSpare(PublicEnvelope, frozen=True, tag=5):
    """A transaction with which a bank replaces its own validator, using a pre-approved id and new
    keys.

    It needs no vote, and is sent by the root account of the validator's participant.
    """

    member: MemberId
    """The validator id whose keys are retired from the next epoch."""
    spare: MemberId
    """The new validator's id. From level 7, it may equal `member`."""
    vote_key: Bytes32
    tls_key_hash: Bytes32
    checkpoint_keys: Annotated[tuple[CheckpointKey, ...], Meta(max_length=1)] = ()
    """The spare's checkpoint key. Not needed in a network without checkpoints."""
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        # The contract checks validator keys after it authorizes the sender. Checking them here
        # would let any sender consume 100 ms with 8 kB.
        return _find_checkpoint_keys_error(self.checkpoint_keys, [self.spare])


class LiftEpochLimit(PublicEnvelope, frozen=True, tag=28):
    """The governor's permission for more than 64 validator set changes."""

    witnesses: Witnesses = ()


class Ready(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A validator's signed statement that its node supports a protocol level.

    The signed bytes are defined by `tallystick.network.wire.vote_signing.ready_message`.
    """

    member: MemberId
    until_ms: TimeMs
    """The latest block time at which the statement is valid."""
    signature: SignatureBytes
    """The Ed25519 signature by the validator's vote key."""


class RaiseLevel(PublicEnvelope, frozen=True, tag=7):
    """A transaction that upgrades the network to the next protocol version (protocol level).

    It is sent by the governor. It must be the only transaction in its block, and takes effect from
    the next block.
    """

    level: Annotated[int, Meta(ge=2, lt=2**16)]
    """The new protocol level."""
    meaning: Bytes32
    """The digest of the level's definition (see `tallystick.contracts.protocol_levels`).

    Releases that define the level differently cannot both be ready for it.
    """
    ready: Annotated[tuple[Ready, ...], Meta(max_length=bounds.MEMBERS_MAX)]
    """The validators' readiness statements, sorted by validator id."""
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        if not is_ascending(statement.member for statement in self.ready):
            return "readiness statements must be sorted by validator id, with no duplicates"
        return None


def _find_checkpoint_keys_error(
    keys: tuple[CheckpointKey, ...], joining: list[NodeId]
) -> str | None:
    if keys and [entry.member for entry in keys] != joining:
        return "there must be exactly one checkpoint key per joining validator, in the same order"
    return None
