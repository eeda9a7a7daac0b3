"""Helpers for test replicas that sign checkpoints. The keys are real, so an external verifier
accepts the checkpoints.
"""

from msgspec.structs import replace

from tallystick.network.wire import bls
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import CheckpointKey
from tallystick.node.core.replica import Replica

KEYS = [bls.SecretKey(bytes([0x21 + node]) * 32) for node in range(10)]


def checkpoint_key_entry(node: int) -> CheckpointKey:
    """Return a validator's checkpoint key with its proof of possession, for genesis or a later
    change.
    """
    return CheckpointKey(NodeId(node), KEYS[node].public_key, KEYS[node].prove_possession())


def with_checkpoint_keys(genesis: Genesis) -> Genesis:
    """Return `genesis` with a checkpoint key for each validator."""
    return replace(
        genesis,
        checkpoint_keys=tuple(checkpoint_key_entry(member.id) for member in genesis.members),
    )


def make_signing_replica(*args: object) -> Replica:
    """Return a replica that signs checkpoints."""
    replica = Replica(*args)  # type: ignore[arg-type]
    replica.checkpoints.signer = KEYS[replica.node_id]
    return replica
