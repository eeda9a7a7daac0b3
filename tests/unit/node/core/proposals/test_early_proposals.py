"""Tests that a leader sends proposals without waiting for its disk once one of its votes in that
view is durable. This is safe because it never resumes leading that view after a restart.
"""

from collections import Counter

from tallystick.consensus.pbft.messages import Proposal
from tallystick.node.core.ledger.block_data import BLOCK_DATA
from tests.unit.node.core.replica_network import ReplicaNetwork


def proposals_by_slot(cluster: ReplicaNetwork, leader: int) -> dict[tuple[int, int], set[bytes]]:
    """Map each (view, height) to the blocks that `leader` proposed there."""
    by_slot: dict[tuple[int, int], set[bytes]] = {}
    for message in cluster.sent_consensus_messages(leader):
        if isinstance(message, Proposal):
            height = BLOCK_DATA.decode(message.block).header.height
            by_slot.setdefault((message.view, height), set()).add(message.block)
    return by_slot


def test_first_proposal_of_view_waits_for_disk_sync() -> None:
    cluster = ReplicaNetwork(running=())
    cluster.get_node(0).held = []
    for node in range(4):
        cluster.start(node)
    cluster.run_until_idle()
    cluster.submit(0, cluster.issue())
    assert proposals_by_slot(cluster, 0) == {}
    cluster.resume_disk(0)
    assert proposals_by_slot(cluster, 0) != {}


def test_later_proposals_skip_disk_wait_and_survive_crash() -> None:
    cluster = ReplicaNetwork()
    assert cluster.submit_one(1, cluster.issue()).state == "final"
    height = cluster.get_replica(0).ledger.height
    cluster.get_node(0).held = []
    assert cluster.submit_one(1, cluster.pay()).state == "final"
    cluster.crash(0)
    cluster.get_node(0).held = None
    cluster.start(0)
    assert cluster.get_replica(0).ledger.height == height
    cluster.run_until_idle()
    cluster.advance_time(2_000)
    assert cluster.submit_one(0, cluster.pay()).state == "final"
    assert len(set(cluster.heights())) == 1
    assert cluster.get_node(0).halted is None, (
        "its peers hold a proposal that its guard does not know"
    )
    assert max(map(len, proposals_by_slot(cluster, 0).values())) == 1


def test_restarted_leader_does_not_lead_same_view_again() -> None:
    """Any validator can relay the new-view message, but the leader may have forgotten proposals
    that it made in that view.
    """
    cluster = ReplicaNetwork()
    cluster.crash(0)
    cluster.advance_time(2_000)
    assert cluster.submit_one(1, cluster.issue()).state == "final"
    view = cluster.get_replica(1).status().view
    leader = cluster.get_replica(1).status().leader
    cluster.start(0)
    cluster.run_until_idle()
    cluster.cut |= {(leader, other) for other in range(4)}
    cluster.get_node(leader).held = []
    cluster.submit(leader, cluster.pay())
    forgotten = max(
        height
        for proposal_view, height in proposals_by_slot(cluster, leader)
        if proposal_view == view
    )
    assert forgotten > cluster.get_replica(leader).ledger.height
    cluster.crash(leader)
    cluster.get_node(leader).held = None
    cluster.cut.clear()
    cluster.start(leader)
    cluster.run_until_idle()
    cluster.submit(leader, cluster.pay())
    cluster.advance_time(2_000)
    assert cluster.submit_one(leader, cluster.pay()).state == "final"
    assert Counter(map(len, proposals_by_slot(cluster, leader).values())).keys() == {1}
    assert len(set(cluster.heights())) == 1
