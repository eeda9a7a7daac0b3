"""Small test ledgers that contain every kind of row, and a fake peer that serves their blocks."""

from tallystick.network.wire.genesis import Parameters
from tallystick.node.core.ledger import schema
from tallystick.node.core.messages import Blocks
from tallystick.node.core.sync.block_server import serve_block_range
from tallystick.node.maintenance.verify.findings import Depth, Report
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork

DERIVED_TABLES = (
    schema.ACCOUNT,
    schema.RECORD,
    schema.TAKEN,
    schema.REJECTED,
    schema.CONSUMED,
    schema.LINK,
    schema.BLOCK,
)


def build_populated_cluster(parameters: Parameters | None = None) -> ReplicaNetwork:
    """Return a four-validator network with settled payments, one rejected payment, and one that
    reuses an id and is therefore consumed by its body id only.
    """
    cluster = ReplicaNetwork() if parameters is None else ReplicaNetwork(parameters=parameters)
    cluster.submit_one(0, cluster.issue())
    for _ in range(2):
        cluster.submit_one(0, cluster.pay())
    transfer = cluster.transfer(0, 2)
    cluster.submit_one(1, cluster.sign(transfer, 0))
    fields = {name: getattr(transfer, name) for name in transfer.__struct_fields__}
    conflicting_transfer = type(transfer)(**(fields | {"amount_minor": 11}))
    assert cluster.submit_one(1, cluster.pay(2, 1, 500_000)).state == "final"
    assert cluster.submit_one(1, cluster.sign(conflicting_transfer, 0)).state == "final"
    return cluster


def read_stored_rows(cluster: ReplicaNetwork, node: int = 0) -> dict[bytes, bytes]:
    return cluster.get_node(node).store.snapshot()


def verify_rows(cluster: ReplicaNetwork, rows: dict[bytes, bytes], depth: Depth) -> Report:
    return verify(MemoryStore(rows), cluster.genesis, depth, check_vote=cluster.keys.verify)


class FakePeer:
    """A fake validator that serves blocks. Set `spoil` to tamper with its responses."""

    def __init__(self, cluster: ReplicaNetwork, node: int = 1) -> None:
        self.ledger = cluster.get_replica(node).ledger
        self.requested_heights: list[int] = []

    async def request_blocks(self, height: int) -> Blocks | None:
        self.requested_heights.append(height)
        response = serve_block_range(self.ledger, height)
        return response if isinstance(response, Blocks) else None


def flip_byte(value: bytes, offset: int, by: int = 1) -> bytes:
    return value[:offset] + bytes([value[offset] ^ by]) + value[offset + 1 :]
