"""Builds transactions as the mempool holds them."""

from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import PendingTransaction
from tests.unit.node.core.replica_network import ReplicaNetwork

ME, PEER = NodeId(0), NodeId(1)
REPLICAS = ReplicaNetwork(members=1)


def build_body(raw: bytes = b"", **changes: object) -> CheckedBody:
    verdict = REPLICAS.bodies.check(raw or REPLICAS.sign(REPLICAS.transfer(**changes), 0))  # type: ignore[arg-type]
    if not isinstance(verdict, CheckedBody):
        raise TypeError(verdict)
    return verdict


def build_pending(bank: int = 0, entry: NodeId = ME, **changes: object) -> PendingTransaction:
    return PendingTransaction(build_body(b"", **changes), bank, entry, b"")
