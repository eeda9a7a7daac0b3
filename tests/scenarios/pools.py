"""Gives each validator in a fairness scenario a real mempool and a real count of unfair blocks.

A leader takes what its mempool provides, unless it is a censor that serves only one bank. The
counting happens outside the engine, in `node.core.proposals.censorship_detection`; the scenarios
show how the engine reacts.
"""

from dataclasses import dataclass, field

from tallystick.consensus.engine_api import Block, Engine, Event
from tallystick.network.wire.ids import BodyId, Link, NodeId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import Mempool, PendingTransaction
from tallystick.node.core.proposals.censorship_detection import Fairness
from tests.unit.node.core.proposals.test_censorship_detection import bodies

ROOM, WORK = 10, 1_000
"""The block limits, which are large enough for everything that a scenario submits."""


@dataclass
class Pools:
    members: tuple[NodeId, ...]
    censors: dict[NodeId, int] = field(default_factory=dict)
    """Maps each censoring leader to the only bank that it serves."""
    contents: dict[Link, list[CheckedBody]] = field(default_factory=dict)
    _pools: dict[NodeId, Mempool] = field(default_factory=dict)
    _counts: dict[NodeId, Fairness] = field(default_factory=dict)
    _banks: dict[BodyId, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._pools = {node: Mempool(node) for node in self.members}
        self._counts = {node: Fairness(pool, ROOM, WORK) for node, pool in self._pools.items()}

    @property
    def used(self) -> bool:
        """Whether the scenario submits payments by bank. Other scenarios only count
        transactions.
        """
        return bool(self._banks)

    def wait(self, nodes: list[NodeId], bank: int) -> None:
        """Add one payment from this bank to these validators' mempools."""
        (body,) = bodies(1)
        self._banks[body.body_id] = bank
        for node in nodes:
            self._pools[node].add(PendingTransaction(body, bank, nodes[0], b""))

    def sent_on(self, node: NodeId) -> None:
        self._counts[node].sent_on(self._pools[node].arrived)

    def ready(self, node: NodeId) -> int:
        """Return how many payments this validator would propose. A censor counts only those of its
        one bank.
        """
        only, pool = self.censors.get(node), self._pools[node]
        return sum(each in pool and only in (None, bank) for each, bank in self._banks.items())

    def take(self, node: NodeId, block: Block) -> list[int]:
        """Fill the leader's block from its mempool, and return the banks that it serves."""
        only, pool = self.censors.get(node), self._pools[node]
        if only is not None:
            pool.claim([each for each, bank in self._banks.items() if bank != only])
        taken = self.contents[block.link] = pool.take(ROOM, WORK)
        return sorted({self._banks[body.body_id] for body in taken})

    def final(self, node: NodeId, link: Link, engine: Engine) -> Event | None:
        """Remove a final block's payments from the mempool, and update the fairness count as a
        replica does. A censor does not count.
        """
        taken, fair = self.contents.get(link, []), self._counts[node]
        served = fair.served_by(taken)
        self._pools[node].remove([body.body_id for body in taken])
        if served is None or node in self.censors:
            return None
        return fair.passed_over(served, engine)

    def view_entered(self, node: NodeId) -> None:
        self._counts[node].view_entered()
        self._pools[node].put_back()
