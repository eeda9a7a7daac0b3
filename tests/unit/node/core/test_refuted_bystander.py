"""Regression tests that a non-voter that keeps up with the chain is not reported as stalled since
startup.
"""

from tallystick.node.core.effects import Effects
from tests.unit.node.core.lab import STEADY, Box
from tests.unit.node.core.test_epoch_change import SPARE, Epochs, settled


def test_what_a_spare_waits_for_begins_anew_with_each_block_that_it_follows() -> None:
    lab = Epochs()
    lab.pass_time(5_000)
    settled(lab, 0, lab.issue())
    lab.pass_time(500)
    assert lab.core(SPARE).ledger.height == lab.core(0).ledger.height
    waiting = lab.core(SPARE).status().waiting
    assert waiting.height == lab.core(0).ledger.height + 1
    assert waiting.since_ms > lab.now_ms - 1_000 + STEADY.idle_block_ms


class LeftAlone(Epochs):
    """A test network in which the spare stops receiving responses once it reaches height `goal`."""

    goal = -1

    def _carry_out(self, box: Box, effects: Effects) -> None:
        if box.node == SPARE and box.core.ledger.height == self.goal:
            self.cut.update((node, SPARE) for node in self.boxes)
        super()._carry_out(box, effects)


def test_who_only_follows_asks_on_once_a_block_is_on_its_disk() -> None:
    lab = LeftAlone()
    lab.pass_time(2_000)
    settled(lab, 0, lab.issue())
    lab.goal = lab.core(0).ledger.height
    while not lab.cut:
        lab.pass_time(1)
    assert lab.core(SPARE).catch_up.wants
