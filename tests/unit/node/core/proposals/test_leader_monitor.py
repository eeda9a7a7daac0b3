"""A leader keeps its office only as long as no payment waits."""

from dataclasses import replace

from prometheus_client import CollectorRegistry

from tallystick.consensus.engine_api import WAIT_MS_MIN
from tallystick.consensus.pbft.messages import MESSAGE, Vote
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.effects import TraceEvent
from tallystick.node.core.events import HandOver, PeerFrame
from tallystick.node.core.messages import Forward
from tallystick.node.runtime.leader_metrics import LeaderMetrics
from tests.sim.censoring_pool import CENSORED, CensoringPool
from tests.unit.node.core.replica_network import ReplicaNetwork


def keep_paying(network, for_ms):
    for _ in range(for_ms // 200):
        network.submit(1, network.pay())
        network.advance_time(200)


def start_censored_network():
    network = ReplicaNetwork(parameters=Parameters())
    leader = network.get_replica(0)
    leader.block_builder = replace(leader.block_builder, pool=CensoringPool(leader.pool))
    network.advance_time(2_300)
    return network


def test_leader_censoring_one_bank_is_replaced():
    network = start_censored_network()
    token = network.submit(2, network.pay(CENSORED, 2))
    keep_paying(network, WAIT_MS_MIN - 200)
    network.advance_time(199)
    assert token not in network.replies
    network.advance_time(1)
    assert token in network.replies
    keep_paying(network, 3_000)
    assert network.get_replica(2).status().view == 1


def test_junk_that_the_leader_lacks_causes_no_complaint():
    network = ReplicaNetwork(parameters=Parameters())
    network.cut = {(2, 0)}
    network.deliver_bodies(3, 2, Forward((network.sign(network.transfer(), 99),)))
    keep_paying(network, 4_000)
    assert len(network.get_replica(2).pool) == 1
    assert not network.get_node(2).find_traces("complaint")


def test_metrics_name_the_leader_that_let_a_payment_wait():
    network, registry = start_censored_network(), CollectorRegistry()
    network.submit(2, network.pay(CENSORED, 2))
    keep_paying(network, WAIT_MS_MIN)
    metrics = LeaderMetrics(registry)
    for event in network.get_node(2).trace:
        metrics.on_trace(event)
    read = registry.get_sample_value
    assert read("tallystick_leader_complaints_total", {"leader": "0", "cause": "delay"}) == 1
    assert read("tallystick_leader_terms_total", {"leader": "1"}) == 1
    assert read("tallystick_leader_transactions_total", {"leader": "1"}) == 1


def test_metrics_of_a_leader_start_at_zero():
    registry = CollectorRegistry()
    LeaderMetrics(registry).on_trace(TraceEvent("block-final", {"proposer": 3, "transactions": 0}))
    read = registry.get_sample_value
    assert read("tallystick_leader_complaints_total", {"leader": "3", "cause": "delay"}) == 0
    assert read("tallystick_leader_terms_total", {"leader": "3"}) == 0


class NetworkWithoutCommits(ReplicaNetwork):
    def post(self, test_node, event):
        if isinstance(event, PeerFrame) and event.frame[0] == Channel.CONSENSUS:
            message = MESSAGE.decode(event.frame[1:])
            if isinstance(message, Vote) and message.phase is Phase.COMMIT:
                return
        super().post(test_node, event)


def test_new_leader_does_not_select_the_transactions_of_carried_over_blocks():
    network = NetworkWithoutCommits()
    network.submit(1, network.pay())
    network.deliver_event(0, HandOver())
    leader = network.get_replica(1)
    assert (leader.is_leader, len(leader.pool), leader.pool.proposable_count) == (True, 1, 0)
