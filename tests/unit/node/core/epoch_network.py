"""A test network of replicas with a spare node, for validator set changes."""

from collections import deque

from msgspec.structs import replace

from tallystick.consensus.pbft.messages import Vote
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.blocks import NO_CHANGE
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import CheckpointKey, MemberEntry, SpareEntry
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.replica import Replica
from tallystick.node.storage.memory_store import MemoryGuard, MemoryStore
from tests.sim.crypto import CachingBodyChecker, TransactionSigner, VoteKeys
from tests.sim.workload import build_genesis
from tests.unit.node.core.replica_network import STEADY, FakeNode, ReplicaNetwork, plan_for
from tests.unit.node.core.sync import checkpointing

SPARE = 7
"""The spare id of bank 1, whose validator is node 1."""
NEW_NODE = 8
"""A node id that is not in the genesis document."""


class EpochNetwork(ReplicaNetwork):
    """A test network with validators 0 to 3, plus a spare and a new node that run from the start.
    Node n belongs to bank n mod 3, and bank 0 is the governor.
    """

    def __init__(
        self,
        parameters: Parameters = STEADY,
        running: tuple[int, ...] = (0, 1, 2, 3, SPARE, NEW_NODE),
        real_keys: bool = False,
        checkpoints: bool = False,
        level: int = NEWEST,
    ) -> None:
        """Create the network. With `real_keys`, votes use Ed25519, which external verifiers accept
        but which is about 100 times slower.
        """
        super().__init__(
            4,
            parameters,
            checkpointing.make_signing_replica if checkpoints else Replica,
            running=(),
        )
        self.keys = VoteKeys(NEW_NODE + 1, real=real_keys)
        spares = (SpareEntry(NodeId(SPARE), ParticipantId(1)),)
        plan = plan_for(4, parameters, level)
        self.genesis = replace(
            build_genesis(plan, self.keys), governor=ParticipantId(0), spares=spares
        )
        if checkpoints:
            self.genesis = checkpointing.with_checkpoint_keys(self.genesis)
        self.purse, self.bodies = (
            TransactionSigner(self.genesis),
            CachingBodyChecker(BodyChecker(self.genesis)),
        )
        self.queue = deque()
        for node in (SPARE, NEW_NODE):
            self.nodes[NodeId(node)] = FakeNode(NodeId(node), MemoryStore(), MemoryGuard())
        for node in running:
            self.start(node)
        self.run_until_idle()

    def build_spare_activation(self, member: int = 1, spare: int = SPARE, bank: int = 1) -> bytes:
        key, tls_key_hash = self.keys.public[spare], bytes([spare]) * 32
        fields = {
            "member": NodeId(member),
            "spare": NodeId(spare),
            "vote_key": key,
            "tls_key_hash": tls_key_hash,
        }
        fields |= {"checkpoint_keys": self.checkpoint_keys_for(spare)}
        return self.sign(ActivateSpare(**(self._common_fields(bank) | fields)), bank)  # type: ignore[arg-type]

    def change(self, leaving: tuple[int, ...] = (), joining: tuple[int, ...] = ()) -> bytes:
        entries = tuple(
            MemberEntry(
                NodeId(node),
                f"new-{node}",
                ParticipantId(2),
                self.keys.public[node],
                bytes([node]) * 32,
            )
            for node in joining
        )
        fields = {"leaving": tuple(map(NodeId, leaving)), "joining": entries, "spares": ()}
        fields |= {"checkpoint_keys": self.checkpoint_keys_for(*joining)}
        return self.sign(ChangeMembers(**(self._common_fields(0) | fields)), 0)  # type: ignore[arg-type]

    def checkpoint_keys_for(self, *nodes: int) -> tuple[CheckpointKey, ...]:
        return (
            tuple(map(checkpointing.checkpoint_key_entry, nodes))
            if self.genesis.checkpoint_keys
            else ()
        )

    def epochs_by_node(self) -> dict[int, int]:
        return {
            node: box.core.ledger.members.epoch for node, box in self.nodes.items() if box.replica
        }

    def sent_votes(self, node: int) -> list[Vote]:
        return [
            message for message in self.sent_consensus_messages(node) if isinstance(message, Vote)
        ]

    def is_in_sync(self) -> bool:
        """Return True if all running nodes have the same block hash and state root."""
        return (
            len(
                {
                    (box.core.ledger.link, box.core.ledger.state.root)
                    for box in self.nodes.values()
                    if box.replica
                }
            )
            == 1
        )


def summarize_blocks(ledger: Ledger) -> list[tuple[int, int, bool]]:
    """Return (height, epoch, closes its epoch) for every final block."""
    records = [ledger.block(height) for height in range(1, ledger.height + 1)]
    return [
        (record.header.height, record.header.epoch, record.result.next_epoch != NO_CHANGE)
        for record in records
        if record
    ]


def settle_transaction(replicas: EpochNetwork, node: int, raw: bytes) -> int:
    """Submit a transaction and return the height at which it settles."""
    token = replicas.submit(node, raw)
    if token not in replicas.replies:
        replicas.advance_time(3_000)
    assert token in replicas.replies, "nothing becomes final any more"
    (response,) = replicas.replies[token]
    assert response.state == "final", response
    record = replicas.get_replica(node).ledger.block(response.height or 0)
    assert record is not None
    return record.header.height
