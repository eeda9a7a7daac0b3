"""Regression test that a transaction which is withheld from the leader still becomes final."""

from msgspec.structs import replace

from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import Wait
from tallystick.node.core.mempool.batch_forwarder import RESEND_COUNT
from tallystick.node.core.mempool.prechecks import find_existing_outcome
from tallystick.node.core.messages import Forward
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork

BUSY = replace(STEADY, view_timeout_ms=600, idle_block_ms=200, block_transactions_max=20)


def produce_blocks(cluster: ReplicaNetwork, count: int) -> None:
    for _ in range(count):
        cluster.submit(1, cluster.pay(payer=0, creditor=1), wait=Wait.RECEIVED)
        cluster.advance_time(100)


def test_transaction_withheld_from_leader_becomes_final() -> None:
    """Malicious validator 3 floods two followers with transactions that cannot be ordered yet, so
    that later ones are never forwarded. It then sends them one payment that the leader never
    receives.
    """
    cluster = ReplicaNetwork(parameters=BUSY, running=(0, 1, 2))
    cluster.submit(1, cluster.issue(0), cluster.issue(1), cluster.issue(2))
    produce_blocks(cluster, 5)
    late_ms = cluster.now_ms + BUSY.max_validity_ms + BUSY.late_ms - 10
    raws = [
        cluster.pay(payer=2, creditor=0, amount_minor=1, valid_until_ms=late_ms)
        for _ in range(RESEND_COUNT)
    ]
    withheld = cluster.pay(payer=2, creditor=0)
    for follower in (1, 2):
        for start in range(0, len(raws), 64):
            cluster.deliver_bodies(3, follower, Forward(tuple(raws[start : start + 64])))
        cluster.deliver_bodies(3, follower, Forward((withheld,)))
        assert len(cluster.get_replica(follower).pool) >= RESEND_COUNT
    produce_blocks(cluster, 45)
    assert find_existing_outcome(cluster.get_replica(0).ledger, cluster.bodies.check(withheld))
    assert cluster.get_replica(0).ledger.members.quorum == 3
    assert NodeId(3) not in cluster.get_replica(0).peers.up
