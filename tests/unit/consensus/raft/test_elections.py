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
from tests.unit.consensus.raft.owner import Broken
from tests.unit.consensus.raft.plays import led_by, pass_on, tell, wires


def ids(*nodes: int) -> frozenset[NodeId]:
    return frozenset(NodeId(node) for node in nodes)


def test_a_cluster_of_any_size_elects_one_leader_and_settles() -> None:
    for members in (1, 2, 3, 4, 5, 7):
        cluster = Cluster(members)
        cluster.settle(3_000)
        assert cluster.leader is not None
        assert len(set(cluster.heights())) == 1
        assert cluster.heights()[0] >= 1
        assert len(cluster.checks.leaders) <= 2


def test_an_idle_cluster_keeps_its_leader_and_makes_empty_blocks() -> None:
    cluster = led_by(1)
    cluster.settle(10_000)
    assert (cluster.leader, cluster.members[cluster.ids[1]].state.term) == (1, 1)
    assert min(cluster.heights()) >= 4


def test_a_killed_leader_is_replaced_within_one_least_wait_of_the_broken_connection() -> None:
    cluster = led_by(0)
    cluster.settle(1_000)
    before = min(cluster.heights())
    cluster.crash(0)
    cluster.work(1)
    cluster.work(2)
    cluster.settle(cluster.timing.view_timeout_ms // 2)
    assert cluster.leader in (1, 2)
    assert cluster.heights()[1] > before


def test_a_candidate_whose_log_is_shorter_gets_no_vote() -> None:
    cluster = led_by(0)
    cluster.cut_link(0, 2)
    cluster.work(0)
    cluster.settle(50)
    cluster.crash(0)
    assert cluster.heights()[1:] == [2, 1]
    state = cluster.members[cluster.ids[1]].state
    ask = RequestVote(state.setup.epoch, View(9), False, View(1), Height(1), Height(1), True)
    cluster.lose()
    tell(cluster, 1, 2, ask)
    cluster.sync(1)
    refusals = [wire.message for wire in wires(cluster, RequestVoteReply, 1, 2)]
    assert [isinstance(m, RequestVoteReply) and m.granted for m in refusals] == [False]


def test_one_vote_per_term_across_a_crash_after_the_vote() -> None:
    """A vote is stored in both the log record and the double-sign guard before it is sent
    (PySyncObj; etcd 13766).
    """
    cluster = Cluster(3)
    for node in (1, 2):
        cluster.members[cluster.ids[node]].state.clock.deadline_ms = 0
    epoch = cluster.members[cluster.ids[0]].state.setup.epoch
    ask = RequestVote(epoch, View(5), False, View(0), Height(0), Height(0), False)
    tell(cluster, 0, 1, ask)
    assert not wires(cluster, RequestVoteReply), "a vote left before it was durable"
    cluster.crash(0, synced=1)
    cluster.restart(0)
    tell(cluster, 0, 2, ask)
    cluster.sync(0)
    assert [w.message.granted for w in wires(cluster, RequestVoteReply, 0, 2)] == [False]  # type: ignore[union-attr]
    tell(cluster, 0, 1, ask)
    cluster.sync(0)
    assert [w.message.granted for w in wires(cluster, RequestVoteReply, 0, 1)] == [True]  # type: ignore[union-attr]


def test_a_vote_that_was_not_durable_at_the_crash_was_never_given() -> None:
    cluster = Cluster(3)
    epoch = cluster.members[cluster.ids[0]].state.setup.epoch
    ask = RequestVote(epoch, View(5), False, View(0), Height(0), Height(0), False)
    tell(cluster, 0, 1, ask)
    cluster.crash(0, synced=0)
    cluster.restart(0)
    tell(cluster, 0, 2, ask)
    cluster.sync(0)
    assert [w.message.granted for w in wires(cluster, RequestVoteReply, 0, 2)] == [True]  # type: ignore[union-attr]


def test_the_guard_alone_forbids_a_second_vote_when_the_record_is_lost() -> None:
    """A node restarts under its old id after losing its log (etcd 10166). The double-sign guard,
    stored with the key, still records its vote.
    """
    cluster = Cluster(3)
    epoch = cluster.members[cluster.ids[0]].state.setup.epoch
    ask = RequestVote(epoch, View(5), False, View(0), Height(0), Height(0), False)
    tell(cluster, 0, 1, ask)
    cluster.sync(0)
    cluster.crash(0)
    cluster.members[cluster.ids[0]].disk.record = None
    cluster.restart(0)
    assert cluster.members[cluster.ids[0]].state.term == 5
    tell(cluster, 0, 2, ask)
    cluster.sync(0)
    assert [w.message.granted for w in wires(cluster, RequestVoteReply, 0, 2)] == [False]  # type: ignore[union-attr]


def test_a_member_that_hears_no_leader_disturbs_nobody_who_does() -> None:
    """With pre-vote and leader stickiness, an isolated node's election attempts do not increase the
    term.
    """
    cluster = led_by(0)
    cluster.cut_link(0, 2)
    for _ in range(200):
        cluster.work(0)
        cluster.settle(25)
    assert {member.state.term for member in cluster.members.values()} == {1}
    assert cluster.leader == 0
    assert cluster.heights()[0] > 50


def test_prevote_two_cohorts_long_log_of_a_low_term_and_short_log_of_a_high_term() -> None:
    """An eligible candidate must eventually win, whatever terms the others have seen (etcd 8243,
    8501; openraft 1796).
    """
    cluster = led_by(0)
    cluster.cut_link(0, 2)
    cluster.cut_link(1, 2)
    cluster.work(0)
    cluster.settle(100)
    assert cluster.heights() == [2, 2, 1]
    cluster.crash(0)
    lagging = cluster.members[cluster.ids[2]]
    elections.advance_term(
        lagging.state, View(7), cluster.now_ms
    )  # it has seen elections without a winner
    cluster.work(2)
    cluster.sync(2)
    cluster.partition()
    cluster.settle(3_000)
    assert cluster.leader in (1, 2)
    assert cluster.members[cluster.ids[1]].state.term > 7
    assert cluster.heights()[1] == cluster.heights()[2] > 2


def test_a_low_term_leader_learns_of_the_higher_term_and_is_not_ignored() -> None:
    cluster = led_by(0)
    state = cluster.members[cluster.ids[1]].state
    elections.advance_term(state, View(4), cluster.now_ms)
    cluster.work(0)
    cluster.sync(0)
    pass_on(cluster, AppendEntries, to=1)
    answers = [wire.message for wire in wires(cluster, AppendReject, 1, 0)]
    assert [isinstance(m, AppendReject) and m.term for m in answers] == [4]
    cluster.settle(3_000)
    assert cluster.leader is not None
    assert len({member.state.term for member in cluster.members.values()}) == 1


def test_a_bridge_partition_livelocks_nobody() -> None:
    """Two nodes cannot reach each other, but both reach the third (Cloudflare outage of
    2020-11-02).
    """
    cluster = led_by(0)
    cluster.cut_link(0, 1)
    heights = []
    for _ in range(40):
        cluster.work(0)
        cluster.work(2)
        cluster.settle(100)
        heights.append(min(cluster.heights()))
    assert heights[-1] - heights[5] >= 10, heights
    assert max(member.state.term for member in cluster.members.values()) <= 2


def test_an_asymmetric_partition_costs_one_election_at_most() -> None:
    """The leader can send but not receive, so check-quorum makes it step down."""
    cluster = led_by(0)
    for node in (1, 2):
        cluster.cut_link(node, 0, both=False)
    for _ in range(20):
        for node in (1, 2):
            cluster.work(node)
        cluster.settle(100)
    assert cluster.leader in (1, 2)
    assert cluster.heights()[1] == cluster.heights()[2] > 5
    assert cluster.members[cluster.ids[1]].state.term <= 4


def test_a_leader_without_a_quorum_steps_down_within_a_span() -> None:
    cluster = led_by(0)
    cluster.partition({0}, {1, 2})
    cluster.settle(2 * cluster.timing.view_timeout_ms)
    assert not cluster.members[cluster.ids[0]].state.leads
    assert cluster.leader in (1, 2)


def test_a_joint_majority_is_a_majority_of_each_half() -> None:
    """A majority of the union is not sufficient (CCF 3948, 4018, 4049). This tests the arithmetic
    only, because no engine runs with a joint configuration.
    """
    joint = Configuration(ids(0, 1, 2), ids(0, 3, 4))
    assert not joint.won(ids(0, 1, 2))
    assert joint.won(ids(0, 1, 3))
    assert joint.committed_index(dict.fromkeys(ids(0, 1, 2), 7)) == 0
    assert joint.committed_index(dict.fromkeys(ids(0, 1, 3), 7)) == 7


def test_an_empty_configuration_is_no_configuration() -> None:
    with pytest.raises(Exception, match="at least one voter"):
        Configuration.of(())
    assert Configuration.of(ids(0)).tally({}) is Tally.PENDING


def test_two_leaders_of_one_term_are_an_alarm_and_the_end() -> None:
    cluster = led_by(0)
    state = cluster.members[cluster.ids[2]].state
    tell(
        cluster,
        2,
        1,
        AppendEntries(state.setup.epoch, state.term, Height(1), View(1), (), Height(1), 1),
    )
    assert state.halted
    assert "both claim to be the leader of term 1" in cluster.members[cluster.ids[2]].alarms[0]
    assert cluster.members[cluster.ids[2]].engine.status().waiting_for.startswith("operator action")


def test_a_member_without_loyalty_would_let_an_isolated_one_end_the_term(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The isolated-node test fails without pre-vote and leader stickiness, which shows that it
    exercises them.
    """
    monkeypatch.setattr(RaftState, "leads", property(lambda state: False))
    with pytest.raises((AssertionError, Broken)):
        test_a_member_that_hears_no_leader_disturbs_nobody_who_does()


def test_of_two_trials_at_once_one_gives_way_and_no_vote_is_split() -> None:
    """With one of four nodes down, every remaining vote is needed. A split vote would cost a full
    election timeout.
    """
    cluster = led_by(0, members=4)
    cluster.crash(0)
    for node in (1, 2, 3):
        cluster.members[cluster.ids[node]].state.clock.deadline_ms = cluster.now_ms
    cluster.tick()
    cluster.quiesce()
    assert cluster.leader == 1
    assert set(cluster.checks.leaders) == {(0, 1), (0, 2)}


def test_a_member_that_gave_way_to_nobody_who_stands_stands_itself() -> None:
    cluster = led_by(0, members=3)
    cluster.crash(0)
    cluster.members[cluster.ids[1]].state.clock.deadline_ms = cluster.now_ms
    cluster.tick()
    pass_on(cluster, RequestVote)
    cluster.crash(1)
    cluster.restart(0)
    cluster.settle(cluster.timing.view_timeout_ms)
    assert cluster.leader in (0, 2)
