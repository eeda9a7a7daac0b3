"""Tests that no timer-driven work becomes due before the wake-up deadline that a node reports."""

import pytest

from tallystick.node.core.events import PeerFrame, Tick
from tests.unit.node.core.lab import Box
from tests.unit.node.core.raising import Levels


class Insomnia(Levels):
    """A test network that also wakes each node 1 ms before its deadline. Any work done then would
    otherwise have been late.
    """

    early: list[str]
    lossy = False
    """If True, every fifth peer message is dropped, which forces many retries."""
    sent_so_far = 0

    def pass_time(self, for_ms: int) -> None:
        end_ms = self.now_ms + for_ms
        while self.now_ms < end_ms:
            self.settle()
            wanted = min(end_ms if box.deadline_ms is None else box.deadline_ms for box in self.boxes.values() if box.replica is not None)  # fmt: skip
            at_ms = min(end_ms, max(self.now_ms + 1, wanted))
            if at_ms - 1 > self.now_ms:
                self.now_ms = at_ms - 1
                for box in self.boxes.values():
                    if box.replica is not None:
                        self._look(box)
            super().pass_time(at_ms - self.now_ms)

    def _look(self, box: Box) -> None:
        box.core._quiet_until_ms = 0  # force a full check
        effects = box.core.handle(Tick(), self.now_ms)
        done = [*effects.immediate, *effects.after_persist, *([effects.persist] if effects.persist else [])]  # fmt: skip
        self.early += [f"{type(each).__name__} at {box.node}" for each in done]
        self._carry_out(box, effects)

    def post(self, box: Box, event: object) -> None:
        if isinstance(event, PeerFrame) and self.lossy:
            self.sent_so_far += 1
            if self.sent_so_far % 5 == 0:
                return
        super().post(box, event)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("engine", "lossy"),
    [("pbft", False), ("pbft", True), ("raft", False), ("raft", True)],
)
def test_nothing_is_due_before_a_node_wants_to_be_woken(engine: str, lossy: bool) -> None:
    Insomnia.early, Insomnia.lossy = [], lossy
    lab = Insomnia(engine=engine)
    for _ in range(10):
        lab.submit(1, lab.issue())
        lab.pass_time(700)
    lab.crash(0)
    lab.pass_time(5_000)
    lab.start(0)
    lab.pass_time(5_000)
    assert min(lab.heights()) > 1
    assert lab.early == []
