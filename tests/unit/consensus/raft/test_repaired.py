"""Tests that a validator whose repaired ledger ends below its recorded final height catches up
before it participates.
"""

import pytest

from tallystick.consensus.engine_api import ValidationResult
from tallystick.consensus.raft.messages import AppendEntries, RequestVoteReply
from tallystick.consensus.raft.state import RECORD
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.owner import Wire
from tests.unit.consensus.raft.plays import led_by, wires


def shortened(cluster: Cluster, node: int, by: int) -> None:
    """Simulate a repair that recovered all but the last `by` blocks."""
    disk = cluster.members[cluster.ids[node]].disk
    del disk.final[-by:]
    disk.certificate = cluster.certificates[disk.final[-1].link]


def settled_blocks(cluster: Cluster, leader: int, count: int) -> None:
    for _ in range(count):
        cluster.work(leader)
        cluster.settle(200)


def test_it_gives_no_vote_to_a_log_without_the_blocks_that_it_lacks_itself() -> None:
    """Nodes 0 and 1 finalize a block while node 2 is down. Node 1 loses the block in a repair and
    node 0 fails. Node 2 must not become the leader.
    """
    cluster = led_by(0)
    cluster.crash(2)
    settled_blocks(cluster, 0, 3)
    cluster.crash(0)
    cluster.crash(1)
    height = len(cluster.members[cluster.ids[1]].disk.final)
    shortened(cluster, 1, 3)
    cluster.restart(1)
    cluster.restart(2)
    cluster.settle(5_000)
    assert not any(member.state.leads for member in cluster.members.values() if member.up)
    assert not wires(cluster, RequestVoteReply, sender=1)
    cluster.crash(1)
    cluster.restart(1)  # the recorded final height survives a restart
    record = cluster.members[cluster.ids[1]].disk.record
    assert record is not None
    assert RECORD.decode(record).final_height == height
    cluster.settle(3_000)
    assert not any(member.state.leads for member in cluster.members.values() if member.up)
    cluster.restart(0)
    cluster.settle(5_000)
    assert len(set(cluster.heights())) == 1
    assert cluster.heights()[0] > height
    assert all(not member.alarms for member in cluster.members.values())


def test_a_follower_that_lacks_compacted_entries_is_asked_once_a_heartbeat(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The follower holds the first of the entries but cannot execute any, so it acknowledges only
    its previous height.
    """
    cluster = led_by(0)
    cluster.judgement = lambda node, judge: None if node == 2 else ValidationResult.AGREE
    # The missing transactions are in flight, and the peers respond slowly.
    monkeypatch.setattr(cluster, "_try_locally", lambda member, step: None)
    monkeypatch.setattr(cluster, "catch_up", lambda node, peer: False)
    leader = cluster.members[cluster.ids[0]].state
    while leader.log.base_height < 3:
        cluster.work(0)
        cluster.tick(1)
        cluster.quiesce()
    progress = leader.progress[cluster.ids[2]]
    assert progress.match < leader.log.base_height
    assert cluster.members[cluster.ids[2]].state.incoming[-1].block.height >= 3
    deliver, asked = cluster.deliver, []

    def count(wire: Wire, keep: bool = False) -> None:
        if isinstance(wire.message, AppendEntries) and wire.to == 2:
            asked.append(cluster.now_ms)
        deliver(wire, keep)

    monkeypatch.setattr(cluster, "deliver", count)
    spans = 10
    cluster.settle(spans * leader.clock.heartbeat_ms)
    assert spans // 2 <= len(asked) <= 3 * spans
