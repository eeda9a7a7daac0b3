"""Regression tests that a non-voter that keeps up with the chain is not reported as stalled since
startup.
"""

from tallystick.node.core.effects import Effects
from tests.unit.node.core.epoch_network import SPARE, EpochNetwork, settle_transaction
from tests.unit.node.core.replica_network import STEADY, FakeNode


def test_stall_timer_of_spare_node_resets_with_each_block() -> None:
    replicas = EpochNetwork()
    replicas.advance_time(5_000)
    settle_transaction(replicas, 0, replicas.issue())
    replicas.advance_time(500)
    assert replicas.get_replica(SPARE).ledger.height == replicas.get_replica(0).ledger.height
    waiting = replicas.get_replica(SPARE).status().waiting
    assert waiting.height == replicas.get_replica(0).ledger.height + 1
    assert waiting.since_ms > replicas.now_ms - 1_000 + STEADY.idle_block_ms


class SpareCutOffNetwork(EpochNetwork):
    """A test network in which the spare stops receiving responses once it reaches height
    `cut_height`.
    """

    cut_height = -1

    def _apply_effects(self, box: FakeNode, effects: Effects) -> None:
        if box.node == SPARE and box.core.ledger.height == self.cut_height:
            self.cut.update((node, SPARE) for node in self.nodes)
        super()._apply_effects(box, effects)


def test_non_voter_requests_more_blocks_after_write() -> None:
    replicas = SpareCutOffNetwork()
    replicas.advance_time(2_000)
    settle_transaction(replicas, 0, replicas.issue())
    replicas.cut_height = replicas.get_replica(0).ledger.height
    while not replicas.cut:
        replicas.advance_time(1)
    assert replicas.get_replica(SPARE).catch_up.needs_request
