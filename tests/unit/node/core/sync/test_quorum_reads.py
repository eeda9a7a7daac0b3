"""Tests for quorum reads, which guarantee that a node is not behind. They cover the round logic and
full replicas with both engines.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tallystick.network.wire.ids import Height
from tallystick.node.core.events import ClientGone, HandOver, ReadAtQuorum
from tallystick.node.core.sync.quorum_reads import RETRY_MS, QuorumReads
from tests.sim.workload import build_genesis
from tests.unit.node.core import replica_network
from tests.unit.node.core.replica_network import ReplicaNetwork

# -- rounds --


def test_read_during_round_waits_for_next_round() -> None:
    reads = QuorumReads(1_000)
    reads.register_read(1)
    first = reads.start_round_if_due(1_000, 0)
    assert first is not None
    reads.register_read(2)
    assert reads.start_round_if_due(1_001, 0) is None
    reads.on_read_index(first, Height(5))
    assert reads.pop_ready_readers(4) == []
    assert reads.pop_ready_readers(5) == [1]
    second = reads.start_round_if_due(1_002, 0)
    assert second == first + 1
    reads.on_read_index(second, Height(6))
    assert reads.pop_ready_readers(6) == [2]
    assert reads.deadline_ms is None


def test_unanswered_round_is_retried_and_late_response_counts() -> None:
    reads = QuorumReads(1_000)
    reads.register_read(1)
    first = reads.start_round_if_due(1_000, 0)
    assert first is not None
    assert reads.deadline_ms == 1_000 + RETRY_MS
    assert reads.start_round_if_due(1_000 + RETRY_MS, 0) == first + 1
    reads.on_read_index(first, Height(3))
    assert reads.pop_ready_readers(3) == [1]
    assert reads.deadline_ms is None, "nobody waits: no tick is wanted"


def test_response_from_previous_epoch_is_not_used() -> None:
    """The new validator set may already have finalized blocks above an index that the old set
    returned.
    """
    reads = QuorumReads(1_000)
    reads.register_read(1)
    first = reads.start_round_if_due(1_000, 0)
    assert first is not None
    reads.on_read_index(first, Height(9))
    retry = reads.start_round_if_due(1_010, 1)
    assert retry == first + 1
    assert reads.pop_ready_readers(9) == []
    reads.on_read_index(retry, Height(12))
    assert reads.pop_ready_readers(12) == [1]


def test_round_numbers_increase_across_restarts() -> None:
    before, after = QuorumReads(1_000), QuorumReads(1_001)
    last = 0
    for token in range(1_000):
        before.register_read(token)
        last = before.start_round_if_due(1_000 + token * RETRY_MS, 0) or 0
    after.register_read(1)
    assert (after.start_round_if_due(1_001, 0) or 0) > last > 0


# -- replicas --


@pytest.fixture(params=["pbft", "raft"])
def make_cluster(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Callable[[], ReplicaNetwork]:
    monkeypatch.setattr(
        replica_network,
        "build_genesis",
        lambda plan, keys: replace(build_genesis(plan, keys), engine=request.param),
    )

    def create() -> ReplicaNetwork:
        cluster = ReplicaNetwork()
        cluster.advance_time(3_000)  # allow time for a Raft election
        cluster.deliver_event(current_leader(cluster), ClientGone(0))
        return cluster

    return create


def current_leader(cluster: ReplicaNetwork) -> int:
    return (
        max(
            cluster.get_replica(node).status().view * 10 + cluster.get_replica(node).status().leader
            for node in range(4)
        )
        % 10
    )


def settle_issuance(cluster: ReplicaNetwork, node: int) -> int:
    """Submit one issuance to `node`, wait until it is final there, and return the height."""
    old_height = cluster.get_replica(node).ledger.height
    cluster.submit(node, cluster.issue())
    cluster.advance_time(200)
    height = cluster.get_replica(node).ledger.height
    assert height > old_height
    return height


def isolate(cluster: ReplicaNetwork, node: int) -> None:
    """Silently drop all messages to and from `node` without closing its connections."""
    for other in range(4):
        if other != node:
            cluster.cut |= {(node, other), (other, node)}


@pytest.mark.parametrize("reader", range(4))
def test_every_validator_serves_quorum_read_at_final_height(
    make_cluster: Callable[[], ReplicaNetwork], reader: int
) -> None:
    cluster = make_cluster()
    height = settle_issuance(cluster, current_leader(cluster))
    cluster.deliver_event(reader, ReadAtQuorum(900))
    assert 900 in cluster.readable
    assert cluster.get_replica(reader).ledger.height >= height


def test_partitioned_old_leader_serves_no_reads(
    make_cluster: Callable[[], ReplicaNetwork],
) -> None:
    cluster = make_cluster()
    old_leader = current_leader(cluster)
    isolate(cluster, old_leader)
    other = (old_leader + 1) % 4
    cluster.submit(other, cluster.issue())
    cluster.advance_time(5_000)
    assert cluster.get_replica(other).ledger.height > cluster.get_replica(old_leader).ledger.height
    cluster.deliver_event(old_leader, ReadAtQuorum(900))
    cluster.advance_time(2_000)
    assert 900 not in cluster.readable
    cluster.cut.clear()
    cluster.advance_time(3_000)
    assert 900 in cluster.readable, "it asks again, and is served once it has caught up"
    assert cluster.get_replica(old_leader).ledger.height >= cluster.get_replica(other).ledger.height


def test_lagging_validator_serves_read_after_catching_up(
    make_cluster: Callable[[], ReplicaNetwork],
) -> None:
    cluster = make_cluster()
    leader = current_leader(cluster)
    behind = (leader + 2) % 4
    cluster.cut |= {(other, behind) for other in range(4) if other != behind}
    height = settle_issuance(cluster, leader)
    assert cluster.get_replica(behind).ledger.height < height
    cluster.deliver_event(behind, ReadAtQuorum(900))
    assert 900 not in cluster.readable
    cluster.cut.clear()
    cluster.advance_time(3_000)
    assert 900 in cluster.readable
    assert cluster.get_replica(behind).ledger.height >= height


def test_read_of_disconnected_client_is_dropped(make_cluster: Callable[[], ReplicaNetwork]) -> None:
    cluster = make_cluster()
    reader = (current_leader(cluster) + 1) % 4
    isolate(cluster, reader)
    cluster.deliver_event(reader, ReadAtQuorum(900))
    cluster.deliver_event(reader, ClientGone(900))
    assert cluster.get_replica(reader).reads.deadline_ms is None
    cluster.cut.clear()
    cluster.advance_time(1_000)
    assert 900 not in cluster.readable


def test_leadership_transfer_needs_no_timeout(
    make_cluster: Callable[[], ReplicaNetwork],
) -> None:
    """The clock does not advance. Leadership transfer needs only messages, so restarting the leader
    does not cost a timeout.
    """
    cluster = make_cluster()
    old_leader = current_leader(cluster)
    settle_issuance(cluster, old_leader)
    at_ms = cluster.now_ms
    assert cluster.get_replica(old_leader).is_leader
    cluster.deliver_event(old_leader, HandOver())
    assert cluster.now_ms == at_ms
    assert not cluster.get_replica(old_leader).is_leader
    new_leader = current_leader(cluster)
    assert new_leader != old_leader
    cluster.crash(old_leader)
    settle_issuance(cluster, new_leader)
    assert cluster.get_replica(new_leader).status().leader == new_leader


def test_follower_cannot_transfer_leadership(make_cluster: Callable[[], ReplicaNetwork]) -> None:
    cluster = make_cluster()
    leader = current_leader(cluster)
    cluster.deliver_event((leader + 1) % 4, HandOver())
    assert current_leader(cluster) == leader
    assert cluster.get_node((leader + 1) % 4).find_traces("transfer-refused")
    cluster.deliver_event(leader, HandOver(cluster.get_replica(leader).node_id))
    assert cluster.get_replica(leader).is_leader


@pytest.mark.parametrize("clock_ms", [-2_000, 2_000])
def test_response_from_before_restart_is_not_used(clock_ms: int) -> None:
    """The clock was adjusted while the node was down, so round numbers from before the restart may
    be higher or lower than the new ones.
    """
    before = QuorumReads(10_000)
    before.register_read(1)
    old_round = before.start_round_if_due(10_000, 0)
    assert old_round is not None
    reads = QuorumReads(10_000 + clock_ms)
    reads.register_read(7)
    new_round = reads.start_round_if_due(10_000 + clock_ms, 0)
    assert new_round is not None
    reads.on_read_index(old_round, Height(5))
    assert reads.pop_ready_readers(5) == []
    reads.on_read_index(new_round, Height(100))
    assert reads.pop_ready_readers(5) == []
    assert reads.pop_ready_readers(100) == [7]
