"""Tests for rollback detection in Raft. If a node's double-sign guard and database are both rolled
back, its peers still know what it countersigned.
"""

from dataclasses import replace

import pytest

from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
)
from tallystick.consensus.engine_api import MessageReceived, Tick
from tallystick.consensus.raft.messages import (
    MESSAGE,
    AppendAck,
    AppendEntries,
    AppendReject,
    Countersignature,
    RequestVote,
    RequestVoteReply,
)
from tallystick.consensus.stall_status import Phase
from tallystick.network.wire.errors import InvariantError
from tallystick.network.wire.ids import Epoch, Height, NodeId, View
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.owner import Disk
from tests.unit.consensus.raft.plays import drop, led_by, pass_on, tell, wires

PROMISES = (AppendAck, AppendReject, Countersignature, RequestVote, RequestVoteReply)


def copy(cluster: Cluster, node: int) -> Disk:
    disk = cluster.members[NodeId(node)].disk
    return replace(disk, kept=dict(disk.kept), final=list(disk.final))


def set_back(cluster: Cluster, node: int, disk: Disk) -> None:
    """Roll `node` back to `disk`, and route startup queries through `wires` like any other
    message.
    """
    cluster.asks_at_once = False
    cluster.crash(node)
    cluster.lose()
    cluster.members[NodeId(node)].disk = disk
    cluster.checks.forgetful.add(NodeId(node))
    cluster.restart(node)


def restarted(cluster: Cluster, node: int) -> None:
    set_back(cluster, node, copy(cluster, node))


def phase(cluster: Cluster, node: int) -> Phase:
    return cluster.members[NodeId(node)].engine.status().waiting.phase


def settled(cluster: Cluster, blocks: int = 1) -> None:
    for _ in range(blocks):
        cluster.work(0)
        cluster.quiesce()


def assert_halted(cluster: Cluster, node: int) -> None:
    member = cluster.members[NodeId(node)]
    assert "holds a genuine COMMIT" in member.alarms[-1]
    assert "spare id" in member.alarms[-1]
    assert phase(cluster, node) is Phase.PEOPLE
    drop(cluster, lambda wire: wire.sender == node)
    cluster.settle(5_000)
    assert wires(cluster, PROMISES, sender=node) == []


# -- startup --


@pytest.mark.parametrize(("members", "needed"), [(3, 1), (4, 2), (5, 2), (7, 3)])
def test_nothing_is_promised_before_one_less_than_a_majority_have_answered(
    members: int, needed: int
) -> None:
    cluster = led_by(0, members)
    restarted(cluster, 1)
    term = cluster.members[NodeId(0)].state.term
    asked = wires(cluster, SignedStatementsRequest, sender=1)
    assert [wire.to for wire in asked] == [node for node in range(members) if node != 1]
    tell(
        cluster,
        1,
        2,
        RequestVote(Epoch(0), View(term + 1), False, term, Height(9), Height(9), True),
    )
    assert pass_on(cluster, AppendEntries, to=1)
    for count, question in enumerate(asked[:needed]):
        cluster.sync(1)
        assert wires(cluster, PROMISES, sender=1) == []
        told = cluster.members[NodeId(1)].engine.status().waiting
        assert (told.phase, told.needed) == (Phase.ROLLBACK_CHECK, needed - count)
        assert "rollback check replies" in told.unblocks
        cluster.deliver(question)
        pass_on(cluster, SignedStatementsReply, to=1)
    assert phase(cluster, 1) is not Phase.ROLLBACK_CHECK
    cluster.sync(1)
    assert wires(cluster, AppendAck, sender=1), "what came meanwhile is answered now"


def test_a_network_that_starts_together_does_not_wait_for_itself() -> None:
    cluster = led_by(0)
    cluster.asks_at_once = False
    for node in cluster.ids:
        cluster.crash(node)
    for node in cluster.ids:
        cluster.restart(node)
    began_ms = cluster.now_ms
    cluster.quiesce()
    assert cluster.now_ms == began_ms
    assert Phase.ROLLBACK_CHECK not in [phase(cluster, node) for node in cluster.ids]
    cluster.settle(3_000)
    assert min(cluster.heights()) > 1


def test_one_member_of_three_may_be_down_for_ever() -> None:
    cluster = led_by(0)
    cluster.crash(2)
    settled(cluster)
    restarted(cluster, 1)
    cluster.settle(3_000)
    before = cluster.heights()[1]
    settled(cluster)
    assert cluster.heights()[1] > before


def test_a_lost_question_is_asked_again_with_the_next_heartbeat_and_nobody_stands_meanwhile() -> (
    None
):
    cluster = led_by(0)
    restarted(cluster, 1)
    member = cluster.members[NodeId(1)]
    for _ in range(20):
        cluster.lose()
        assert member.engine.deadline_ms > cluster.now_ms
        cluster.now_ms = member.engine.deadline_ms
        cluster.feed(1, Tick())
    assert len(wires(cluster, SignedStatementsRequest, sender=1)) == 2
    assert not [note for note in member.notes if note.name == "pre-vote"]
    cluster.quiesce()
    assert phase(cluster, 1) is not Phase.ROLLBACK_CHECK


def test_a_promise_before_the_answers_is_a_broken_invariant() -> None:
    cluster = led_by(0)
    restarted(cluster, 1)
    with pytest.raises(InvariantError, match="before the rollback check"):
        cluster.members[NodeId(1)].state.send_after_sync(
            AppendReject(Epoch(0), View(1), Height(1), Height(0), View(0), 0)
        )


# -- a rolled-back machine --


def test_a_forgotten_countersignature_halts_it() -> None:
    cluster = led_by(0)
    before = copy(cluster, 1)
    settled(cluster)
    set_back(cluster, 1, before)
    cluster.quiesce()
    assert_halted(cluster, 1)
    settled(cluster)
    assert cluster.heights()[0] == cluster.heights()[2] > cluster.heights()[1]


def test_a_wiped_machine_halts() -> None:
    cluster = led_by(0)
    set_back(cluster, 1, Disk())
    cluster.quiesce()
    assert_halted(cluster, 1)


def test_a_restart_that_lost_nothing_goes_on() -> None:
    cluster = led_by(0)
    settled(cluster, 3)
    restarted(cluster, 1)
    cluster.quiesce()
    settled(cluster)
    assert cluster.members[NodeId(1)].alarms == []
    assert len(set(cluster.heights())) == 1


def test_who_answers_late_halts_it_still() -> None:
    """The first response lets the node proceed, but it comes from a peer that restarted while the
    node was down.
    """
    cluster = led_by(0)
    before = copy(cluster, 2)
    settled(cluster)
    cluster.crash(2)
    cluster.crash(1)
    cluster.restart(1)
    cluster.settle(3_000)
    settled(cluster)
    set_back(cluster, 2, before)
    pass_on(cluster, SignedStatementsRequest, sender=2)
    pass_on(cluster, SignedStatementsReply, sender=1, to=2)
    assert phase(cluster, 2) is not Phase.ROLLBACK_CHECK
    pass_on(cluster, SignedStatementsReply, sender=0, to=2)
    assert_halted(cluster, 2)


def test_what_it_signs_after_its_start_is_no_surprise_in_a_late_answer() -> None:
    cluster = led_by(0)
    restarted(cluster, 1)
    late = next(wire for wire in wires(cluster, SignedStatementsRequest, sender=1) if wire.to == 2)
    cluster.wires.remove(late)
    cluster.quiesce()
    settled(cluster, 2)
    cluster.feed(2, MessageReceived(late.sender, late.data))
    shown = wires(cluster, SignedStatementsReply, sender=2, to=1)[0].message
    assert isinstance(shown, SignedStatementsReply)
    assert shown.statements[0].height == cluster.heights()[1]
    cluster.quiesce()
    assert cluster.members[NodeId(1)].alarms == []


def test_power_that_fails_while_it_asks_does_not_make_it_forget_the_question() -> None:
    """The node catches up into a later term. Its double-sign guard record must not suggest that it
    signed those blocks.
    """
    cluster = led_by(0)
    before = copy(cluster, 1)
    cluster.elect(2)
    set_back(cluster, 1, before)
    guard = before.guard
    drop(
        cluster,
        lambda wire: isinstance(wire.message, SignedStatementsRequest | SignedStatementsReply),
    )
    certificate = cluster.members[NodeId(0)].certificate
    assert certificate is not None
    cluster.members[NodeId(1)].behind = certificate
    assert cluster.catch_up(1, 0)
    cluster.sync(1)
    assert cluster.heights()[1] == cluster.heights()[0]
    disk = cluster.members[NodeId(1)].disk
    assert disk.guard == guard
    set_back(cluster, 1, copy(cluster, 1))
    cluster.quiesce()
    assert_halted(cluster, 1)


def test_peers_that_were_restarted_too_still_have_their_certificate() -> None:
    cluster = led_by(0)
    before = copy(cluster, 1)
    settled(cluster)
    certificate = cluster.members[NodeId(0)].disk.certificate
    assert certificate is not None
    assert 1 in [vote.signer for vote in certificate.votes]
    for node in (0, 2):
        cluster.crash(node)
        cluster.restart(node)
    set_back(cluster, 1, before)
    cluster.quiesce()
    assert_halted(cluster, 1)


# -- limits --


def test_a_peer_holds_one_countersignature_of_each_member() -> None:
    cluster = led_by(0)
    settled(cluster, 5)
    kept = cluster.members[NodeId(0)].state.heard_of
    assert {signer: vote.height for signer, vote in kept.items()} == {0: 6, 1: 6, 2: 6}


def test_questions_of_another_epoch_are_not_answered() -> None:
    cluster = led_by(0)
    cluster.asks_at_once = False
    cluster.lose()
    for epoch in (0, 1):
        cluster.feed(
            0, MessageReceived(NodeId(1), MESSAGE.encode(SignedStatementsRequest(Epoch(epoch), 7)))
        )
        shown = [wire.message for wire in wires(cluster, SignedStatementsReply)]
        assert [
            message.epoch for message in shown if isinstance(message, SignedStatementsReply)
        ] == [0]
