"""Gives each validator in a fairness scenario a real mempool.

A leader takes what its mempool provides, unless it is a censor that serves only one bank.
"""

from dataclasses import dataclass, field

from tallystick.consensus.engine_api import Block
from tallystick.network.wire.ids import BodyId, Link, NodeId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pending_age import PendingAge
from tallystick.node.core.mempool.pool import Mempool, PendingTransaction
from tests.unit.node.core.proposals.checked_bodies import make_checked_bodies

BLOCK_TRANSACTIONS_MAX, BLOCK_COST_MAX = 10, 1_000
"""The block limits, which are large enough for everything that a scenario submits."""


@dataclass
class Mempools:
    members: tuple[NodeId, ...]
    censors: dict[NodeId, int] = field(default_factory=dict)
    """Maps each censoring leader to the only bank that it serves."""
    contents: dict[Link, list[CheckedBody]] = field(default_factory=dict)
    _pools: dict[NodeId, Mempool] = field(default_factory=dict)
    ages: dict[NodeId, PendingAge] = field(default_factory=dict)
    _banks: dict[BodyId, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._pools = {node: Mempool(node) for node in self.members}
        self.ages = {node: PendingAge(pool) for node, pool in self._pools.items()}

    @property
    def in_use(self) -> bool:
        """Whether the scenario submits payments by bank. Other scenarios only count
        transactions.
        """
        return bool(self._banks)

    def add_payment(self, nodes: list[NodeId], bank: int, now_ms: int) -> None:
        """Add one payment from this bank to these validators' mempools."""
        (body,) = make_checked_bodies(1)
        self._banks[body.body_id] = bank
        for node in nodes:
            self._pools[node].add(PendingTransaction(body, bank, nodes[0], b""))
            self.ages[node].record_arrivals(now_ms)

    def count_proposable(self, node: NodeId) -> int:
        """Return how many payments this validator would propose. A censor counts only those of its
        one bank.
        """
        favored_bank, pool = self.censors.get(node), self._pools[node]
        return sum(
            body_id in pool and favored_bank in (None, bank)
            for body_id, bank in self._banks.items()
        )

    def fill_block(self, node: NodeId, block: Block) -> list[int]:
        """Fill the leader's block from its mempool, and return the banks that it serves."""
        favored_bank, pool = self.censors.get(node), self._pools[node]
        if favored_bank is not None:
            pool.mark_proposed(
                [body_id for body_id, bank in self._banks.items() if bank != favored_bank]
            )
        block_bodies = self.contents[block.link] = pool.select_for_block(
            BLOCK_TRANSACTIONS_MAX, BLOCK_COST_MAX
        )
        return sorted({self._banks[body.body_id] for body in block_bodies})

    def on_block_final(self, node: NodeId, link: Link) -> None:
        self._pools[node].remove([body.body_id for body in self.contents.get(link, [])])

    def on_view_entered(self, node: NodeId) -> None:
        self._pools[node].requeue_proposed()
