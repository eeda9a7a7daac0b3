"""Tests for Raft elections: at most one leader per term, only with an up-to-date log, and only
after the current leader goes silent.
"""

import pytest

from tallystick.consensus.raft import elections
from tallystick.consensus.raft.membership import Configuration
from tallystick.consensus.raft.messages import (
    AppendEntries,
    AppendReject,
    RequestVote,
    RequestVoteReply,
)
from tallystick.consensus.raft.quorums import Tally
from tallystick.consensus.raft.state import RaftState
from tallystick.network.wire.ids import Height, NodeId, View
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.fake_replica import InvariantViolation
from tests.unit.consensus.raft.scenario_steps import (
    cluster_led_by,
    deliver_messages,
    find_messages,
    inject_message,
)


def node_ids(*nodes: int) -> frozenset[NodeId]:
    return frozenset(NodeId(node) for node in nodes)


def test_cluster_of_any_size_elects_leader_and_commits() -> None:
    for validator_count in (1, 2, 3, 4, 5, 7):
        cluster = Cluster(validator_count)
        cluster.run_for(3_000)
        assert cluster.leader is not None
        assert len(set(cluster.heights())) == 1
        assert cluster.heights()[0] >= 1
        assert len(cluster.checks.leaders) <= 2


def test_idle_cluster_keeps_leader_and_builds_empty_blocks() -> None:
    cluster = cluster_led_by(1)
    cluster.run_for(10_000)
    assert (cluster.leader, cluster.members[cluster.ids[1]].state.term) == (1, 1)
    assert min(cluster.heights()) >= 4


def test_crashed_leader_is_replaced_within_minimum_timeout() -> None:
    cluster = cluster_led_by(0)
    cluster.run_for(1_000)
    height_before = min(cluster.heights())
    cluster.crash(0)
    cluster.add_work(1)
    cluster.add_work(2)
    cluster.run_for(cluster.timing.view_timeout_ms // 2)
    assert cluster.leader in (1, 2)
    assert cluster.heights()[1] > height_before


def test_candidate_with_shorter_log_gets_no_vote() -> None:
    cluster = cluster_led_by(0)
    cluster.cut_link(0, 2)
    cluster.add_work(0)
    cluster.run_for(50)
    cluster.crash(0)
    assert cluster.heights()[1:] == [2, 1]
    state = cluster.members[cluster.ids[1]].state
    vote_request = RequestVote(
        state.setup.epoch, View(9), False, View(1), Height(1), Height(1), True
    )
    cluster.drop_messages()
    inject_message(cluster, 1, 2, vote_request)
    cluster.sync(1)
    replies = [wire.message for wire in find_messages(cluster, RequestVoteReply, 1, 2)]
    assert [isinstance(message, RequestVoteReply) and message.granted for message in replies] == [
        False
    ]


def test_node_votes_once_per_term_across_crash() -> None:
    """A vote is stored in both the log record and the double-sign guard before it is sent
    (PySyncObj; etcd 13766).
    """
    cluster = Cluster(3)
    for node in (1, 2):
        cluster.members[cluster.ids[node]].state.election_timer.deadline_ms = 0
    epoch = cluster.members[cluster.ids[0]].state.setup.epoch
    vote_request = RequestVote(epoch, View(5), False, View(0), Height(0), Height(0), False)
    inject_message(cluster, 0, 1, vote_request)
    assert not find_messages(cluster, RequestVoteReply), "a vote left before it was durable"
    cluster.crash(0, synced=1)
    cluster.restart(0)
    inject_message(cluster, 0, 2, vote_request)
    cluster.sync(0)
    assert [wire.message.granted for wire in find_messages(cluster, RequestVoteReply, 0, 2)] == [
        False
    ]  # type: ignore[union-attr]
    inject_message(cluster, 0, 1, vote_request)
    cluster.sync(0)
    assert [wire.message.granted for wire in find_messages(cluster, RequestVoteReply, 0, 1)] == [
        True
    ]  # type: ignore[union-attr]


def test_unsynced_vote_is_forgotten_after_crash() -> None:
    cluster = Cluster(3)
    epoch = cluster.members[cluster.ids[0]].state.setup.epoch
    vote_request = RequestVote(epoch, View(5), False, View(0), Height(0), Height(0), False)
    inject_message(cluster, 0, 1, vote_request)
    cluster.crash(0, synced=0)
    cluster.restart(0)
    inject_message(cluster, 0, 2, vote_request)
    cluster.sync(0)
    assert [wire.message.granted for wire in find_messages(cluster, RequestVoteReply, 0, 2)] == [
        True
    ]  # type: ignore[union-attr]


def test_guard_prevents_second_vote_after_record_loss() -> None:
    """A node restarts under its old id after losing its log (etcd 10166). The double-sign guard,
    stored with the key, still records its vote.
    """
    cluster = Cluster(3)
    epoch = cluster.members[cluster.ids[0]].state.setup.epoch
    vote_request = RequestVote(epoch, View(5), False, View(0), Height(0), Height(0), False)
    inject_message(cluster, 0, 1, vote_request)
    cluster.sync(0)
    cluster.crash(0)
    cluster.members[cluster.ids[0]].disk.record = None
    cluster.restart(0)
    assert cluster.members[cluster.ids[0]].state.term == 5
    inject_message(cluster, 0, 2, vote_request)
    cluster.sync(0)
    assert [wire.message.granted for wire in find_messages(cluster, RequestVoteReply, 0, 2)] == [
        False
    ]  # type: ignore[union-attr]


def test_node_cut_off_from_leader_does_not_raise_term() -> None:
    """With pre-vote and leader stickiness, an isolated node's election attempts do not increase the
    term.
    """
    cluster = cluster_led_by(0)
    cluster.cut_link(0, 2)
    for _ in range(200):
        cluster.add_work(0)
        cluster.run_for(25)
    assert {validator.state.term for validator in cluster.members.values()} == {1}
    assert cluster.leader == 0
    assert cluster.heights()[0] > 50


def test_pre_vote_elects_leader_despite_node_with_higher_term_and_shorter_log() -> None:
    """An eligible candidate must eventually win, whatever terms the others have seen (etcd 8243,
    8501; openraft 1796).
    """
    cluster = cluster_led_by(0)
    cluster.cut_link(0, 2)
    cluster.cut_link(1, 2)
    cluster.add_work(0)
    cluster.run_for(100)
    assert cluster.heights() == [2, 2, 1]
    cluster.crash(0)
    lagging_node = cluster.members[cluster.ids[2]]
    elections.advance_term(
        lagging_node.state, View(7), cluster.now_ms
    )  # it has seen elections without a winner
    cluster.add_work(2)
    cluster.sync(2)
    cluster.partition()
    cluster.run_for(3_000)
    assert cluster.leader in (1, 2)
    assert cluster.members[cluster.ids[1]].state.term > 7
    assert cluster.heights()[1] == cluster.heights()[2] > 2


def test_stale_leader_learns_higher_term_from_rejection() -> None:
    cluster = cluster_led_by(0)
    state = cluster.members[cluster.ids[1]].state
    elections.advance_term(state, View(4), cluster.now_ms)
    cluster.add_work(0)
    cluster.sync(0)
    deliver_messages(cluster, AppendEntries, to=1)
    rejections = [wire.message for wire in find_messages(cluster, AppendReject, 1, 0)]
    assert [isinstance(message, AppendReject) and message.term for message in rejections] == [4]
    cluster.run_for(3_000)
    assert cluster.leader is not None
    assert len({validator.state.term for validator in cluster.members.values()}) == 1


def test_bridge_partition_does_not_livelock() -> None:
    """Two nodes cannot reach each other, but both reach the third (Cloudflare outage of
    2020-11-02).
    """
    cluster = cluster_led_by(0)
    cluster.cut_link(0, 1)
    heights = []
    for _ in range(40):
        cluster.add_work(0)
        cluster.add_work(2)
        cluster.run_for(100)
        heights.append(min(cluster.heights()))
    assert heights[-1] - heights[5] >= 10, heights
    assert max(validator.state.term for validator in cluster.members.values()) <= 2


def test_asymmetric_partition_elects_new_stable_leader() -> None:
    """The leader can send but not receive, so check-quorum makes it step down."""
    cluster = cluster_led_by(0)
    for node in (1, 2):
        cluster.cut_link(node, 0, both=False)
    for _ in range(20):
        for node in (1, 2):
            cluster.add_work(node)
        cluster.run_for(100)
    assert cluster.leader in (1, 2)
    assert cluster.heights()[1] == cluster.heights()[2] > 5
    assert cluster.members[cluster.ids[1]].state.term <= 4


def test_leader_without_quorum_steps_down() -> None:
    cluster = cluster_led_by(0)
    cluster.partition({0}, {1, 2})
    cluster.run_for(2 * cluster.timing.view_timeout_ms)
    assert not cluster.members[cluster.ids[0]].state.is_leader
    assert cluster.leader in (1, 2)


def test_joint_quorum_needs_majority_of_each_half() -> None:
    """A majority of the union is not sufficient (CCF 3948, 4018, 4049). This tests the arithmetic
    only, because no engine runs with a joint configuration.
    """
    joint = Configuration(node_ids(0, 1, 2), node_ids(0, 3, 4))
    assert not joint.has_majority(node_ids(0, 1, 2))
    assert joint.has_majority(node_ids(0, 1, 3))
    assert joint.committed_index(dict.fromkeys(node_ids(0, 1, 2), 7)) == 0
    assert joint.committed_index(dict.fromkeys(node_ids(0, 1, 3), 7)) == 7


def test_empty_configuration_is_rejected() -> None:
    with pytest.raises(Exception, match="at least one voter"):
        Configuration.from_voters(())
    assert Configuration.from_voters(node_ids(0)).tally({}) is Tally.PENDING


def test_two_leaders_in_one_term_raise_alarm_and_halt() -> None:
    cluster = cluster_led_by(0)
    state = cluster.members[cluster.ids[2]].state
    inject_message(
        cluster,
        2,
        1,
        AppendEntries(state.setup.epoch, state.term, Height(1), View(1), (), Height(1), 1),
    )
    assert state.halted
    assert "both claim to be the leader of term 1" in cluster.members[cluster.ids[2]].alarms[0]
    assert cluster.members[cluster.ids[2]].engine.status().waiting_for.startswith("operator action")


def test_isolated_node_disrupts_cluster_without_leader_stickiness(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The isolated-node test fails without pre-vote and leader stickiness, which shows that it
    exercises them.
    """
    monkeypatch.setattr(RaftState, "is_leader", property(lambda state: False))
    with pytest.raises((AssertionError, InvariantViolation)):
        test_node_cut_off_from_leader_does_not_raise_term()


def test_simultaneous_pre_votes_do_not_split_vote() -> None:
    """With one of four nodes down, every remaining vote is needed. A split vote would cost a full
    election timeout.
    """
    cluster = cluster_led_by(0, members=4)
    cluster.crash(0)
    for node in (1, 2, 3):
        cluster.members[cluster.ids[node]].state.election_timer.deadline_ms = cluster.now_ms
    cluster.tick()
    cluster.quiesce()
    assert cluster.leader == 1
    assert set(cluster.checks.leaders) == {(0, 1), (0, 2)}


def test_leader_is_elected_after_preferred_candidate_crashes() -> None:
    cluster = cluster_led_by(0, members=3)
    cluster.crash(0)
    cluster.members[cluster.ids[1]].state.election_timer.deadline_ms = cluster.now_ms
    cluster.tick()
    deliver_messages(cluster, RequestVote)
    cluster.crash(1)
    cluster.restart(0)
    cluster.run_for(cluster.timing.view_timeout_ms)
    assert cluster.leader in (0, 2)
