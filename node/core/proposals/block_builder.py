"""Builds the leader's proposal by selecting pending transactions fairly across banks and
executing them on the parent's state.

`consensus.block_batching` decides when a block is due, and `node.core.proposals.validation`
validates it on the other validators.
"""

from dataclasses import dataclass

from tallystick.common.errors import InvariantError
from tallystick.consensus import engine_api
from tallystick.contracts.deadlines import get_valid_deadline_range, id_reuse_cutoff_ms
from tallystick.contracts.execution_cost import work_of
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.block_time import WallClockTracker, choose_block_timestamp
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_data import encode_block
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import LayeredState
from tallystick.node.core.mempool.pending_upgrades import PendingUpgrades
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.mempool.proposal_relay import ProposalRelay


@dataclass(frozen=True, slots=True)
class BlockBuilder:
    node_id: NodeId
    ledger: Ledger
    pool: Mempool
    clock: WallClockTracker
    upgrades: PendingUpgrades
    relay: ProposalRelay

    def build_block(
        self, request: engine_api.MakeBlock, now_ms: int, step: Step
    ) -> engine_api.BlockMade | None:
        """Build and execute a block on the parent that the engine specifies. Return None if this
        node cannot, in which case another leader must.
        """
        ledger = self.ledger
        parent = request.parent_link
        parameters = self.ledger.genesis.parameters
        if not ledger.has_block(parent) or ledger.next_block_epoch(parent) != ledger.members.epoch:
            return None
        _, parent_time_ms = ledger.height_and_time(parent)
        time_ms = choose_block_timestamp(self.clock.to_wall_ms(now_ms), parent_time_ms)
        selected: list[CheckedBody] = []
        upgrade = None if request.empty else self.upgrades.take_upgrade_to_propose(parent, time_ms)
        if upgrade is not None:
            selected = [upgrade]
        elif not request.empty:
            selected = self.pool.select_for_block(
                parameters.block_transactions_max, parameters.block_work_max
            )
        state = ledger.layered_state(parent)
        bodies = self._filter_orderable(selected, state, time_ms)
        queued_count = len(bodies)
        if upgrade is None and (attached := self.pool.select_attached(bodies)):
            self._append_payments(bodies, self._filter_orderable(attached, state, time_ms))
        try:
            layer = ledger.execute(parent, time_ms, self.node_id, bodies)
        except InvariantError as error:
            step.trace("poison-block", height=request.height, error=str(error))
            return None
        left_out = bodies[len(layer.bodies) : queued_count]
        self.pool.requeue_left_out(layer.bodies, left_out, layer.changes.transaction_work)
        self.relay.on_block_built(layer.bodies, now_ms)
        block = encode_block(layer.to_block_data())
        return engine_api.BlockMade(parent, block, len(selected) - len(left_out))

    def _append_payments(self, bodies: list[CheckedBody], payments: list[CheckedBody]) -> None:
        """Append as many attached payments as the block's limits allow. They come last, so a block
        that runs out of budget cannot keep a payment and lose its attestation.
        """
        parameters = self.ledger.genesis.parameters
        digests = {body.digest for body in bodies}
        cost = sum(work_of(body.transaction) for body in bodies)
        for payment in payments:
            cost += work_of(payment.transaction)
            if len(bodies) >= parameters.block_transactions_max or cost > parameters.block_work_max:
                return
            if payment.digest not in digests:
                digests.add(payment.digest)
                bodies.append(payment)

    def _filter_orderable(
        self, bodies: list[CheckedBody], state: LayeredState, time_ms: int
    ) -> list[CheckedBody]:
        """Return the transactions that are allowed in a block with this timestamp on top of
        `state`.
        """
        parameters = self.ledger.genesis.parameters
        earliest_ms, latest_ms = get_valid_deadline_range(time_ms, parameters.max_validity_ms)
        since_ms = id_reuse_cutoff_ms(time_ms, parameters)
        used_ids = state.find_used_ids({body.key for body in bodies}, since_ms)
        rejected_ids = state.find_rejected_without_id({body.body_id for body in bodies})
        return [
            body
            for body in bodies
            if earliest_ms <= body.transaction.valid_until_ms <= latest_ms
            and used_ids.get(body.key) != body.digest
            and body.body_id not in rejected_ids
        ]
