"""Tests for Raft's read index and leadership transfer."""

import pytest

from tallystick.consensus.engine_api import HandOver, Tick
from tallystick.consensus.raft.messages import (
    TERMS_AHEAD_MAX,
    AppendAck,
    AppendEntries,
    AppendReject,
    RequestVote,
    TimeoutNow,
)
from tallystick.consensus.raft.state import READS_MAX
from tallystick.network.wire.ids import Height, View
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.scenario_steps import (
    cluster_led_by,
    deliver_messages,
    drop_matching,
    find_messages,
    inject_message,
    link_at,
)


def get_confirmed_reads(cluster: Cluster, node: int) -> dict[int, int]:
    return cluster.members[cluster.ids[node]].known


def test_read_is_confirmed_by_majority_of_later_acks() -> None:
    cluster = cluster_led_by(0)
    round_ = cluster.read(0)
    assert get_confirmed_reads(cluster, 0) == {}
    deliver_messages(cluster, AppendEntries, to=1)
    deliver_messages(cluster, AppendAck, sender=1)
    assert get_confirmed_reads(cluster, 0) == {round_: 1}


def test_ack_of_earlier_heartbeat_does_not_confirm_read() -> None:
    cluster = cluster_led_by(0)
    cluster.tick(60)
    deliver_messages(cluster, AppendEntries)
    round_ = cluster.read(0)
    deliver_messages(cluster, AppendAck)  # responses to the earlier heartbeat
    assert get_confirmed_reads(cluster, 0) == {}
    cluster.quiesce()
    assert get_confirmed_reads(cluster, 0) == {round_: 1}


def test_lagging_follower_gets_read_index_from_leader() -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    drop_matching(cluster, lambda wire: wire.to == 2)
    for _ in range(6):  # node 2 misses the block that the others finalize
        for node in (0, 1):
            cluster.sync(node)
        for wire in [wire for wire in cluster.wires if wire.to != 2]:
            cluster.deliver(wire)
        drop_matching(cluster, lambda wire: wire.to == 2)
    assert cluster.heights() == [2, 2, 1]
    round_ = cluster.read(2)
    cluster.quiesce()
    assert get_confirmed_reads(cluster, 2) == {round_: 2}


def test_follower_without_leader_refuses_read() -> None:
    cluster = cluster_led_by(0)
    cluster.crash(0)
    cluster.members[cluster.ids[1]].state.leader = None
    cluster.read(1)
    cluster.quiesce()
    assert get_confirmed_reads(cluster, 1) == {}
    assert cluster.members[cluster.ids[1]].traces[-1].name == "read-refused"


def test_read_index_does_not_retransmit_in_flight_entries() -> None:
    """A heartbeat may retransmit entries that appear lost. A read index request must not, or reads
    would slow down writes.
    """
    cluster = cluster_led_by(0, pipeline=4)
    cluster.add_work(0)
    cluster.sync(0)
    for _ in range(3):
        cluster.read(0)
    leader = cluster.members[cluster.ids[0]].state
    assert not any(progress.probing for progress in leader.progress.values())
    appends_with_entries = [
        wire
        for wire in find_messages(cluster, AppendEntries, to=1)
        if getattr(wire.message, "entries", ())
    ]
    assert len(appends_with_entries) == 1


def test_paused_former_leader_serves_no_stale_read() -> None:
    """A lease would allow a stale read here, but the old leader cannot get a quorum of responses
    (etcd 20418).
    """
    cluster = cluster_led_by(0)
    cluster.partition({0}, {1, 2})
    cluster.drop_messages()
    for node in (1, 2):
        cluster.members[cluster.ids[node]].state.election_timer.clear_leader_contact()
    # Node 0 is paused. It receives no ticks and still considers itself the leader.
    for _ in range(400):
        cluster.now_ms += 5
        for node in (1, 2):
            validator = cluster.members[cluster.ids[node]]
            if validator.engine.deadline_ms <= cluster.now_ms:
                cluster.feed(node, Tick())
            cluster.sync(node)
        for wire in [wire for wire in cluster.wires if wire.to != 0]:
            cluster.deliver(wire)
        cluster.add_work(1)
        cluster.add_work(2)
    assert cluster.heights()[1] > 1
    assert cluster.members[cluster.ids[0]].state.is_leader
    cluster.read(0)
    cluster.partition()
    cluster.quiesce()
    assert get_confirmed_reads(cluster, 0) == {}
    assert not cluster.members[cluster.ids[0]].state.is_leader


def test_leader_refuses_reads_before_commit_in_own_term() -> None:
    cluster = cluster_led_by(0)
    cluster.crash(0)
    for validator in (cluster.members[cluster.ids[1]], cluster.members[cluster.ids[2]]):
        validator.state.election_timer.clear_leader_contact()
    leader = cluster.members[cluster.ids[1]]
    leader.state.election_timer.deadline_ms = cluster.now_ms
    cluster.tick()
    for _ in range(10):
        drop_matching(cluster, lambda wire: isinstance(wire.message, AppendEntries))
        for node in (1, 2):
            cluster.sync(node)
        for wire in list(cluster.wires):
            if not isinstance(wire.message, AppendEntries):
                cluster.deliver(wire)
    assert leader.state.is_leader
    cluster.read(1)
    assert leader.traces[-1].name == "read-refused"


def test_pending_reads_are_limited() -> None:
    cluster = cluster_led_by(0)
    for _ in range(READS_MAX):
        cluster.read(0)
        cluster.drop_messages()
    leader = cluster.members[cluster.ids[0]]
    assert len(leader.state.reads) == READS_MAX
    cluster.read(0)
    assert leader.traces[-1].name == "read-refused"


@pytest.mark.parametrize("to", [1, 2])
def test_leadership_transfers_to_target_immediately(to: int) -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    cluster.feed(0, HandOver(cluster.ids[to]))
    cluster.quiesce()
    assert cluster.leader == to
    assert cluster.members[cluster.ids[to]].state.term == 2
    cluster.run_for(100)
    assert min(cluster.heights()) >= 3


def test_transfer_waits_for_lagging_target_to_catch_up() -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    cluster.feed(0, HandOver(cluster.ids[1]))
    assert not find_messages(cluster, TimeoutNow)
    cluster.add_work(0)
    assert cluster.members[cluster.ids[0]].state.log.last_height == 2, (
        "nothing is proposed meanwhile"
    )
    cluster.quiesce()
    assert cluster.leader == 1


def test_transfer_to_unreachable_target_times_out() -> None:
    cluster = cluster_led_by(0)
    # undetected
    cluster.cut_links |= {(cluster.ids[0], cluster.ids[2]), (cluster.ids[2], cluster.ids[0])}
    cluster.feed(0, HandOver(cluster.ids[2]))
    cluster.add_work(0)
    cluster.run_for(cluster.timing.view_timeout_ms // 2)
    assert cluster.heights()[0] == 1
    cluster.run_for(2 * cluster.timing.view_timeout_ms)
    assert cluster.leader == 0
    assert cluster.heights()[0] >= 2


def test_transfer_from_follower_or_to_self_is_refused() -> None:
    cluster = cluster_led_by(0)
    for node, target in ((1, 2), (0, 0)):
        validator = cluster.members[cluster.ids[node]]
        cluster.feed(node, HandOver(cluster.ids[target]))
        assert validator.traces[-1].name == "transfer-refused"


def test_transfer_without_target_picks_connected_follower_with_longest_log() -> None:
    cluster = cluster_led_by(0, members=5)
    cluster.crash(1)
    drop_matching(cluster, lambda wire: wire.to == 2)
    cluster.add_work(0)
    drop_matching(cluster, lambda wire: wire.to == 2)
    cluster.sync(0)
    for node in (3, 4):
        deliver_messages(cluster, AppendEntries, to=node)
    deliver_messages(cluster, AppendAck)
    cluster.feed(0, HandOver())
    cluster.quiesce()
    assert cluster.leader == 3


def test_isolated_leader_refuses_transfer() -> None:
    cluster = cluster_led_by(0)
    cluster.partition({0}, {1, 2})
    cluster.feed(0, HandOver())
    leader = cluster.members[cluster.ids[0]]
    assert leader.traces[-1].name == "transfer-refused"
    assert leader.state.transfer_to is None


@pytest.mark.parametrize("ahead", [TERMS_AHEAD_MAX, TERMS_AHEAD_MAX + 1])
def test_term_too_far_ahead_is_rejected(ahead: int) -> None:
    """Accepting the largest encodable term would make this node's next term impossible to
    decode.
    """
    cluster = cluster_led_by(0)
    validator = cluster.members[cluster.ids[1]]
    term = View(validator.state.term + ahead)
    epoch = validator.state.setup.epoch
    inject_message(cluster, 1, 2, RequestVote(epoch, term, False, term, Height(9), Height(0), True))
    if ahead > TERMS_AHEAD_MAX:
        assert validator.traces[-1].name == "garbage"
        assert validator.state.term == 1
        inject_message(
            cluster, 1, 2, AppendReject(epoch, View(2**63 - 1), Height(0), Height(0), View(0), 0)
        )
        assert validator.state.term == 1
    else:
        assert validator.state.term == term
        cluster.run_for(3_000)  # a leader emerges in a later term that all nodes can decode
        assert cluster.leader is not None
        assert len({link_at(cluster, node, 2) for node in (0, 1, 2)}) == 1
