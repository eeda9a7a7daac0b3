"""Builds the leader's proposal by selecting pending transactions round-robin across banks and
executing them on the parent's state.

`consensus.block_batching` decides when a block is due, and `node.core.proposals.validation`
validates it on the other validators.
"""

from dataclasses import dataclass

from tallystick.consensus import engine_api
from tallystick.contracts import orderable_until, reserved_since_ms
from tallystick.network.wire.errors import InvariantError
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.block_time import TimeOfDay, stamp
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_data import block_of
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import LayeredState
from tallystick.node.core.mempool.pending_upgrades import PendingUpgrades
from tallystick.node.core.mempool.pool import Mempool


@dataclass(frozen=True, slots=True)
class BlockBuilder:
    me: NodeId
    ledger: Ledger
    pool: Mempool
    clock: TimeOfDay
    raises: PendingUpgrades

    def make(
        self, wish: engine_api.MakeBlock, now_ms: int, step: Step
    ) -> engine_api.BlockMade | None:
        """Build and execute a block on the parent that the engine specifies. Return None if this
        node cannot, in which case another leader must.
        """
        ledger, parent, parameters = self.ledger, wish.parent_link, self.ledger.genesis.parameters
        if not ledger.knows(parent) or ledger.epoch_after(parent) != ledger.members.epoch:
            return None
        time_ms = stamp(self.clock.at(now_ms), ledger.parent_of(parent)[1])
        taken: list[CheckedBody] = []
        raises = None if wish.empty else self.raises.put_forward(parent, time_ms)
        if raises is not None:
            taken = [raises]
        elif not wish.empty:
            taken = self.pool.take(parameters.block_transactions_max, parameters.block_work_max)
        bodies = self._orderable(taken, ledger.state_at(parent), time_ms)
        try:
            layer = ledger.execute(parent, time_ms, self.me, bodies)
        except InvariantError as error:
            step.trace("poison-block", height=wish.height, error=str(error))
            return None
        left_out = bodies[len(layer.bodies) :]
        self.pool.end_block(layer.bodies, left_out)
        return engine_api.BlockMade(parent, block_of(layer.data()), len(taken) - len(left_out))

    def _orderable(
        self, bodies: list[CheckedBody], state: LayeredState, time_ms: int
    ) -> list[CheckedBody]:
        """Return the transactions that are allowed in a block with this timestamp on top of
        `state`.
        """
        parameters = self.ledger.genesis.parameters
        earliest_ms, latest_ms = orderable_until(time_ms, parameters.max_validity_ms)
        since_ms = reserved_since_ms(time_ms, parameters)
        taken = state.taken({body.key for body in bodies}, since_ms)
        rejected = state.rejected_without_id({body.body_id for body in bodies})
        return [
            body
            for body in bodies
            if earliest_ms <= body.transaction.valid_until_ms <= latest_ms
            and taken.get(body.key) != body.digest
            and body.body_id not in rejected
        ]
