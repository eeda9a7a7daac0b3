"""Members that sign checkpoints, for whole replicas in a lab: the keys are real, so that a verifier outside takes what they make."""

from msgspec.structs import replace

from tallystick.network.wire import bls
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import CheckpointKey
from tallystick.node.core.replica import Replica

KEYS = [bls.SecretKey(bytes([0x21 + node]) * 32) for node in range(10)]


def entry(node: int) -> CheckpointKey:
    """How a member's key enters, in genesis or later."""
    return CheckpointKey(NodeId(node), KEYS[node].public_key, KEYS[node].prove_possession())


def keyed(genesis: Genesis) -> Genesis:
    """The same network with a key for each of its members."""
    return replace(genesis, checkpoint_keys=tuple(entry(each.id) for each in genesis.members))


def make(*parts: object) -> Replica:
    """A replica that signs."""
    replica = Replica(*parts)  # type: ignore[arg-type]
    replica.checkpoints.signer = KEYS[replica.me]
    return replica
