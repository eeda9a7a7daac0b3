"""Tests that a validator whose repaired ledger ends below its recorded final height catches up
before it participates.
"""

import pytest

from tallystick.consensus.engine_api import ValidationResult
from tallystick.consensus.raft.messages import AppendEntries, RequestVoteReply
from tallystick.consensus.raft.state import RECORD
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.fake_replica import InFlightMessage
from tests.unit.consensus.raft.scenario_steps import cluster_led_by, find_messages


def drop_final_blocks(cluster: Cluster, node: int, count: int) -> None:
    """Simulate a repair that recovered all but the last `count` blocks."""
    disk = cluster.members[cluster.ids[node]].disk
    del disk.final[-count:]
    disk.certificate = cluster.certificates[disk.final[-1].link]


def commit_blocks(cluster: Cluster, leader: int, count: int) -> None:
    for _ in range(count):
        cluster.add_work(leader)
        cluster.run_for(200)


def test_repaired_node_does_not_vote_until_caught_up() -> None:
    """Nodes 0 and 1 finalize a block while node 2 is down. Node 1 loses the block in a repair and
    node 0 fails. Node 2 must not become the leader.
    """
    cluster = cluster_led_by(0)
    cluster.crash(2)
    commit_blocks(cluster, 0, 3)
    cluster.crash(0)
    cluster.crash(1)
    height = len(cluster.members[cluster.ids[1]].disk.final)
    drop_final_blocks(cluster, 1, 3)
    cluster.restart(1)
    cluster.restart(2)
    cluster.run_for(5_000)
    assert not any(
        validator.state.is_leader for validator in cluster.members.values() if validator.up
    )
    assert not find_messages(cluster, RequestVoteReply, sender=1)
    cluster.crash(1)
    cluster.restart(1)  # the recorded final height survives a restart
    record = cluster.members[cluster.ids[1]].disk.record
    assert record is not None
    assert RECORD.decode(record).final_height == height
    cluster.run_for(3_000)
    assert not any(
        validator.state.is_leader for validator in cluster.members.values() if validator.up
    )
    cluster.restart(0)
    cluster.run_for(5_000)
    assert len(set(cluster.heights())) == 1
    assert cluster.heights()[0] > height
    assert all(not validator.alarms for validator in cluster.members.values())


def test_follower_behind_compaction_is_probed_once_per_heartbeat(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The follower holds the first of the entries but cannot execute any, so it acknowledges only
    its previous height.
    """
    cluster = cluster_led_by(0)
    cluster.validate = lambda node, judge: None if node == 2 else ValidationResult.AGREE
    # The missing transactions are in flight, and the peers respond slowly.
    monkeypatch.setattr(cluster, "_catch_up_locally", lambda validator, step: None)
    monkeypatch.setattr(cluster, "catch_up", lambda node, peer: False)
    leader = cluster.members[cluster.ids[0]].state
    while leader.log.base_height < 3:
        cluster.add_work(0)
        cluster.tick(1)
        cluster.quiesce()
    progress = leader.progress[cluster.ids[2]]
    assert progress.match < leader.log.base_height
    assert cluster.members[cluster.ids[2]].state.queued_entries[-1].block.height >= 3
    deliver, probe_times = cluster.deliver, []

    def record_and_deliver(wire: InFlightMessage, keep: bool = False) -> None:
        if isinstance(wire.message, AppendEntries) and wire.to == 2:
            probe_times.append(cluster.now_ms)
        deliver(wire, keep)

    monkeypatch.setattr(cluster, "deliver", record_and_deliver)
    heartbeats = 10
    cluster.run_for(heartbeats * leader.election_timer.heartbeat_ms)
    assert heartbeats // 2 <= len(probe_times) <= 3 * heartbeats
