"""Tests for each way a Raft network can stall, and for which peers a validator reports it is
waiting on.
"""

from tallystick.consensus.engine_api import ValidationResult
from tallystick.consensus.raft.messages import (
    AppendAck,
    AppendEntries,
    Countersignature,
    RequestVote,
    RequestVoteReply,
)
from tallystick.consensus.stall_status import Phase, WaitStatus
from tallystick.network.wire.ids import Height, View
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.scenario_steps import cluster_led_by, find_messages, inject_message


def get_waiting_status(cluster: Cluster, node: int) -> WaitStatus:
    return cluster.members[cluster.ids[node]].engine.status().waiting


def deliver_only(cluster: Cluster, *message_types: type, rounds: int = 20) -> None:
    """Repeatedly deliver only messages of the given types, syncing every disk immediately."""
    for _ in range(rounds):
        for node in cluster.ids:
            cluster.sync(node)
        for envelope in list(cluster.wires):
            if envelope in cluster.wires and isinstance(envelope.message, message_types):
                cluster.deliver(envelope)


def test_leader_reports_missing_append_acks() -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    cluster.sync(0)
    status = get_waiting_status(cluster, 0)
    assert (status.phase, status.awaited, status.needed) == (Phase.APPEND_ACKS, (1, 2), 1)
    assert "one of members 1, 2" in status.unblocks


def test_leader_reports_waiting_for_its_own_disk_sync() -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    status = get_waiting_status(cluster, 0)
    assert (status.phase, status.awaited) == (Phase.APPEND_ACKS, (0, 1, 2))


def test_leader_reports_missing_countersignatures() -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    deliver_only(cluster, AppendEntries, AppendAck)
    status = get_waiting_status(cluster, 0)
    assert (status.phase, status.awaited, status.needed) == (Phase.COUNTERSIGNATURES, (1, 2), 1)
    deliver_only(cluster, Countersignature)
    assert get_waiting_status(cluster, 0).phase is not Phase.COUNTERSIGNATURES


def test_follower_reports_waiting_for_leader_until_commit() -> None:
    cluster = cluster_led_by(0)
    status = get_waiting_status(cluster, 1)
    assert (status.phase, status.awaited, status.needed) == (Phase.PROPOSAL, (0,), 1)
    cluster.add_work(0)
    deliver_only(cluster, AppendEntries)
    status = get_waiting_status(cluster, 1)
    assert (status.phase, status.awaited) == (Phase.APPEND_ACKS, (0,))


def test_follower_reports_waiting_for_its_own_validation() -> None:
    cluster = cluster_led_by(0)
    cluster.validate = lambda node, _: None if node == 1 else ValidationResult.AGREE
    cluster.add_work(0)
    deliver_only(cluster, AppendEntries)
    status = get_waiting_status(cluster, 1)
    assert (status.phase, status.awaited, status.needed) == (Phase.JUDGEMENT, (1,), 1)


def test_candidate_reports_missing_votes() -> None:
    cluster = Cluster(3)
    while not find_messages(cluster, RequestVote):
        cluster.tick(20)
    candidate = cluster.wires[0].sender
    others = tuple(node for node in cluster.ids if node != candidate)
    status = get_waiting_status(cluster, candidate)
    assert (status.phase, status.awaited, status.needed) == (Phase.ELECTION_VOTES, others, 1)


def test_lost_election_reports_automatic_retry() -> None:
    cluster = Cluster(3)
    while not cluster.wires:
        cluster.tick(20)
    candidate = cluster.wires[0].sender
    state = cluster.members[candidate].state
    for voter in cluster.ids:
        if voter != candidate:
            inject_message(
                cluster,
                candidate,
                voter,
                RequestVoteReply(state.setup.epoch, state.term, True, False),
            )
    assert "the next one starts automatically" in get_waiting_status(cluster, candidate).unblocks


def test_node_without_leader_reports_waiting_for_peers() -> None:
    cluster = Cluster(3)
    status = get_waiting_status(cluster, 2)
    assert (status.phase, status.awaited, status.needed) == (Phase.LEADER, (0, 1), 1)


def test_minority_reports_missing_connections() -> None:
    cluster = cluster_led_by(0, members=5)
    cluster.partition({0, 1}, {2, 3, 4})
    status = get_waiting_status(cluster, 0)
    assert (status.phase, status.awaited, status.needed) == (Phase.CONNECTIONS, (2, 3, 4), 1)


def test_two_leaders_in_one_term_require_operator() -> None:
    cluster = cluster_led_by(0)
    state = cluster.members[cluster.ids[2]].state
    inject_message(
        cluster,
        2,
        1,
        AppendEntries(state.setup.epoch, state.term, Height(1), View(1), (), Height(1), 1),
    )
    status = get_waiting_status(cluster, 2)
    assert (status.phase, status.awaited, status.needed) == (Phase.PEOPLE, (), 0)
    assert "both claim to be the leader of term 1" in status.unblocks


def test_election_does_not_reset_stall_start_time() -> None:
    cluster = cluster_led_by(0)
    cluster.run_for(600)
    submitted_ms = cluster.now_ms
    cluster.partition({0}, {1}, {2})
    cluster.add_work(1)
    cluster.run_for(3_000)
    assert get_waiting_status(cluster, 1).since_ms <= submitted_ms
