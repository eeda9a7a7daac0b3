"""Tests that no timer-driven work becomes due before the wake-up deadline that a node reports."""

import pytest

from tallystick.node.core.events import PeerFrame, Tick
from tests.unit.node.core.replica_network import FakeNode
from tests.unit.node.core.upgrade_cluster import UpgradeCluster


class EarlyWakeNetwork(UpgradeCluster):
    """A test network that also wakes each node 1 ms before its deadline. Any work done then would
    otherwise have been late.
    """

    early_effects: list[str]
    lossy = False
    """If True, every fifth peer message is dropped, which forces many retries."""
    frame_count = 0

    def advance_time(self, for_ms: int) -> None:
        end_ms = self.now_ms + for_ms
        while self.now_ms < end_ms:
            self.run_until_idle()
            next_deadline_ms = min(
                end_ms if box.deadline_ms is None else box.deadline_ms
                for box in self.nodes.values()
                if box.replica is not None
            )
            at_ms = min(end_ms, max(self.now_ms + 1, next_deadline_ms))
            if at_ms - 1 > self.now_ms:
                self.now_ms = at_ms - 1
                for box in self.nodes.values():
                    if box.replica is not None:
                        self._tick_early(box)
            super().advance_time(at_ms - self.now_ms)

    def _tick_early(self, box: FakeNode) -> None:
        box.core._quiet_until_ms = 0  # force a full check
        effects = box.core.handle(Tick(), self.now_ms)
        actions = [
            *effects.immediate,
            *effects.after_persist,
            *([effects.persist] if effects.persist else []),
        ]
        self.early_effects += [f"{type(action).__name__} at {box.node}" for action in actions]
        self._apply_effects(box, effects)

    def post(self, box: FakeNode, event: object) -> None:
        if isinstance(event, PeerFrame) and self.lossy:
            self.frame_count += 1
            if self.frame_count % 5 == 0:
                return
        super().post(box, event)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("engine", "lossy"),
    [("pbft", False), ("pbft", True), ("raft", False), ("raft", True)],
)
def test_no_timer_fires_before_reported_wakeup_deadline(engine: str, lossy: bool) -> None:
    EarlyWakeNetwork.early_effects, EarlyWakeNetwork.lossy = [], lossy
    replicas = EarlyWakeNetwork(engine=engine)
    for _ in range(10):
        replicas.submit(1, replicas.issue())
        replicas.advance_time(700)
    replicas.crash(0)
    replicas.advance_time(5_000)
    replicas.start(0)
    replicas.advance_time(5_000)
    assert min(replicas.heights()) > 1
    assert replicas.early_effects == []
