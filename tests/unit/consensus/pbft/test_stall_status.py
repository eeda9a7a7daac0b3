"""Tests for each way a PBFT network can stall, and for which peers a validator reports it is
waiting on.
"""

from tallystick.consensus import engine_api
from tallystick.consensus.engine_api import ValidationResult
from tallystick.consensus.pbft.messages import NewView, Proposal, ViewChange
from tallystick.consensus.stall_status import Phase, WaitStatus
from tallystick.network.wire.ids import Link, NodeId
from tallystick.network.wire.vote_signing import Phase as Kind
from tests.unit.consensus.pbft.cluster import (
    GENESIS,
    PbftCluster,
    build_signed_vote,
    excluding_nodes,
    is_commit,
    message_event,
    only_types,
)


def waiting_status(cluster: PbftCluster, node: int) -> WaitStatus:
    return cluster.engine(node).status().waiting


def test_status_reports_waiting_for_proposal_from_silent_leader() -> None:
    cluster = PbftCluster()
    cluster.announce_work()
    cluster.drop_messages()
    status = waiting_status(cluster, 2)
    assert (status.phase, status.awaited, status.needed) == (Phase.PROPOSAL, (0,), 1)
    assert status.height == 1
    assert "member 0" in status.unblocks


def test_missing_prepare_votes_are_reported() -> None:
    cluster = PbftCluster()
    cluster.announce_work()
    cluster.deliver(lambda sender, to, _: sender in (0, 1) and to in (0, 1))
    status = waiting_status(cluster, 1)
    assert (status.phase, status.awaited, status.needed) == (Phase.PREPARES, (2, 3), 1)
    assert "one of members 2, 3" in status.unblocks


def test_missing_commit_votes_are_reported() -> None:
    cluster = PbftCluster()
    cluster.announce_work()
    cluster.deliver(lambda sender, to, message: not is_commit(message) or sender in (to, 0))
    status = waiting_status(cluster, 1)
    assert (status.phase, status.awaited, status.needed) == (Phase.COMMITS, (2, 3), 1)


def test_vote_for_another_block_does_not_count() -> None:
    cluster = PbftCluster()
    cluster.announce_work()
    cluster.deliver(only_types(Proposal))
    other_vote = build_signed_vote(3, Kind.PREPARE, 0, 1, Link(b"\x01" * 32), GENESIS)
    cluster.handle_event(1, message_event(3, other_vote))
    assert waiting_status(cluster, 1).awaited == (0, 2, 3)


def test_status_names_local_node_while_validation_is_pending() -> None:
    cluster = PbftCluster()
    cluster.get_validation_result = lambda node, _: None if node == 2 else ValidationResult.AGREE
    cluster.announce_work()
    cluster.deliver(only_types(Proposal))
    status = waiting_status(cluster, 2)
    assert (status.phase, status.awaited, status.needed) == (Phase.JUDGEMENT, (2,), 1)


def test_node_that_refused_block_reports_refusal() -> None:
    cluster = PbftCluster()
    cluster.get_validation_result = lambda node, _: (
        ValidationResult.REFUSE if node == 2 else ValidationResult.AGREE
    )
    cluster.announce_work()
    cluster.deliver(only_types(Proposal))
    status = waiting_status(cluster, 2)
    assert status.phase is Phase.PREPARES
    assert "refused the block itself" in status.unblocks


def test_missing_view_changes_are_reported() -> None:
    cluster = PbftCluster()
    cluster.announce_work()
    cluster.drop_messages()
    cluster.leave_view(1)
    status = waiting_status(cluster, 1)
    assert status.phase is Phase.VIEW_CHANGES
    assert status.awaited == (0, 1, 2, 3)  # its own view change is not durable yet
    cluster.deliver(excluding_nodes(0))
    assert waiting_status(cluster, 1).awaited == (0, 2, 3)
    assert waiting_status(cluster, 1).needed == 2


def test_missing_new_view_message_from_leader_is_reported() -> None:
    cluster = PbftCluster()
    cluster.announce_work()
    cluster.drop_messages()
    cluster.leave_view(2, 3, 0)
    cluster.deliver(lambda _, to, message: isinstance(message, ViewChange) and to != 1)
    status = waiting_status(cluster, 2)
    assert (status.phase, status.awaited, status.needed) == (Phase.NEW_VIEW, (1,), 1)
    assert cluster.queued_messages(NewView) == []


def test_missing_connections_are_reported_without_quorum() -> None:
    cluster = PbftCluster()
    for peer in (1, 3):
        cluster.handle_event(0, engine_api.PeerDown(NodeId(peer)))
    status = waiting_status(cluster, 0)
    assert (status.phase, status.awaited, status.needed) == (Phase.CONNECTIONS, (1, 3), 1)


def test_leader_missing_latest_block_reports_waiting_for_peers() -> None:
    cluster = PbftCluster()
    cluster.announce_work()
    cluster.deliver(
        lambda _, to, message: (
            not is_commit(message) and not (isinstance(message, Proposal) and to == 1)
        )
    )
    cluster.drop_messages()
    cluster.leave_view(0, 2, 3)
    cluster.deliver(lambda _, __, message: isinstance(message, ViewChange | NewView))
    status = waiting_status(cluster, 1)
    assert (status.phase, status.awaited, status.needed) == (Phase.TIP, (0, 2, 3), 1)


def test_execution_mismatch_halts_and_awaits_operator() -> None:
    cluster = PbftCluster()
    cluster.announce_work()
    cluster.deliver(lambda _, __, message: not is_commit(message))
    cluster.get_validation_result = lambda _, __: ValidationResult.DISAGREE
    cluster.drop_messages()
    for _ in range(3):
        cluster.tick(400)
        cluster.deliver()
    assert cluster.validators[NodeId(2)].alerts
    status = waiting_status(cluster, 2)
    assert (status.phase, status.awaited, status.needed) == (Phase.PEOPLE, (), 0)
    assert "executed the block" in status.unblocks


def test_stall_start_time_survives_view_changes() -> None:
    cluster = PbftCluster()
    cluster.run(200)
    cluster.announce_work()
    work_ms = cluster.now_ms
    cluster.run(3_000, excluding_nodes(0, 1))
    assert max(cluster.engine(2).status().view, 1) > 0
    assert waiting_status(cluster, 2).since_ms <= work_ms + 1


def test_idle_network_reports_recent_wait_start() -> None:
    cluster = PbftCluster()
    cluster.run(100)
    status = waiting_status(cluster, 1)
    assert status.phase is Phase.PROPOSAL
    assert status.since_ms >= cluster.now_ms - 60


def test_status_has_no_side_effects() -> None:
    cluster = PbftCluster()
    cluster.announce_work()
    wire_before = list(cluster.wire)
    assert waiting_status(cluster, 0) == waiting_status(cluster, 0)
    assert cluster.wire == wire_before


def test_status_suggests_disconnection_after_all_leaders_fail() -> None:
    """Two of five validators lack each other's certificate and cannot connect. When a third
    validator fails, no leader can reach a quorum.
    """
    cluster = PbftCluster(5)
    for node_id, peer in ((3, 4), (4, 3), *((node, 0) for node in range(1, 5))):
        cluster.handle_event(node_id, engine_api.PeerDown(NodeId(peer)))
    cluster.crash(0)
    cluster.announce_work()
    remedies = []
    for _ in range(60):
        cluster.run(100, lambda sender, to, _: 0 not in (sender, to) and {sender, to} != {3, 4})
        remedies.append(waiting_status(cluster, 1).unblocks)
    assert set(cluster.heights()) == {0}
    assert any("the next view, which starts automatically" in remedy for remedy in remedies[:30])
    assert not any("automatically" in remedy for remedy in remedies[-20:])
    assert any("may be disconnected from each other" in remedy for remedy in remedies[-20:])
    assert waiting_status(cluster, 3).unblocks == "a connection to one of members 0, 4"
