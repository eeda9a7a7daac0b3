"""Regression test that a Raft leader steps down if it cannot build blocks."""

import pytest

from tallystick.consensus.engine_api import Effect, Event, MakeBlock
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.fake_replica import Member, Step
from tests.unit.consensus.raft.scenario_steps import cluster_led_by


def test_leader_unable_to_build_blocks_steps_down(monkeypatch: pytest.MonkeyPatch) -> None:
    """Executing the pending transactions fails on the leader. Its heartbeats must not prevent an
    election indefinitely.
    """
    original = Cluster._apply_effect

    def skip_block_building(
        self: Cluster, validator: Member, effect: Effect, step: Step
    ) -> Event | None:
        if validator.node == 0 and isinstance(effect, MakeBlock):
            return None
        return original(self, validator, effect, step)

    cluster = cluster_led_by(0)
    monkeypatch.setattr(Cluster, "_apply_effect", skip_block_building)
    for node in cluster.ids:
        cluster.add_work(node)
    cluster.run_for(10 * cluster.timing.view_timeout_ms_max)
    assert cluster.leader in (1, 2)
    assert min(cluster.heights()) > 2
