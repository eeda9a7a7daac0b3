"""Regression tests that a non-voter that keeps up with the chain is not reported as stalled since
startup.
"""

from tallystick.node.core.effects import Effects
from tests.unit.node.core.lab import STEADY, FakeNode
from tests.unit.node.core.test_epoch_change import SPARE, EpochNetwork, settle_transaction


def test_stall_timer_of_spare_node_resets_with_each_block() -> None:
    lab = EpochNetwork()
    lab.advance_time(5_000)
    settle_transaction(lab, 0, lab.issue())
    lab.advance_time(500)
    assert lab.get_replica(SPARE).ledger.height == lab.get_replica(0).ledger.height
    waiting = lab.get_replica(SPARE).status().waiting
    assert waiting.height == lab.get_replica(0).ledger.height + 1
    assert waiting.since_ms > lab.now_ms - 1_000 + STEADY.idle_block_ms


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
    lab = SpareCutOffNetwork()
    lab.advance_time(2_000)
    settle_transaction(lab, 0, lab.issue())
    lab.cut_height = lab.get_replica(0).ledger.height
    while not lab.cut:
        lab.advance_time(1)
    assert lab.get_replica(SPARE).catch_up.needs_request
