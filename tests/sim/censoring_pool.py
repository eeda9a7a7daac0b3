"""Makes a leader censor one bank."""

from dataclasses import dataclass

from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import Mempool

CENSORED = 1
"""The bank whose payments are censored."""


@dataclass
class CensoringPool:
    """A mempool that hides one bank's transactions from the block builder."""

    pool: Mempool

    def select_for_block(self, count: int, work: int) -> list[CheckedBody]:
        hidden = self.pool._build_bank_queues().get(CENSORED, [])
        self.pool.mark_proposed([entry.body.body_id for entry in hidden])
        return self.pool.select_for_block(count, work)

    def select_attached(self, bodies) -> list[CheckedBody]:
        return self.pool.select_attached(bodies)

    def requeue_left_out(self, included, left_out, work) -> None:
        self.pool.requeue_left_out(included, left_out, work)
