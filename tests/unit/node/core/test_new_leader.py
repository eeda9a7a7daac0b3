"""Regression test that a new leader makes progress in its view."""

from tallystick.consensus.pbft.messages import MESSAGE, Vote
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.effects import Outgoing
from tests.unit.node.core.replica_network import FakeNode, ReplicaNetwork


class CommitDroppingNetwork(ReplicaNetwork):
    """A test network that drops all COMMIT votes while `drops_commits` is True."""

    drops_commits = False

    def _dispatch(self, box: FakeNode, outgoing: Outgoing) -> None:
        frame = getattr(outgoing, "frame", b"")
        if self.drops_commits and frame[:1] == bytes([Channel.CONSENSUS]):
            message = MESSAGE.decode(frame[1:])
            if isinstance(message, Vote) and message.phase == Phase.COMMIT:
                return
        super()._dispatch(box, outgoing)


def test_new_leader_proposes_after_fetching_transactions_of_chain_tip() -> None:
    """A leader cannot build on a tip that it has not executed. It must propose once the tip's
    transactions arrive, or payments would wait for the view timeout.
    """
    replicas = CommitDroppingNetwork()
    replicas.submit_one(0, replicas.issue())
    replicas.drops_commits, replicas.cut = True, {(0, 1), (2, 1), (3, 1)}
    first = replicas.submit(2, replicas.pay())
    replicas.drops_commits, replicas.cut = False, set()
    replicas.crash(0)
    replicas.run_until_idle()
    second = replicas.submit(1, replicas.pay())
    replicas.get_node(1).delayed_checks = []
    replicas.advance_time(300)
    assert [replicas.get_replica(node).status().view for node in (1, 2, 3)] == [1, 1, 1]
    assert not {first, second} & set(replicas.replies)
    replicas.resume_checks(1)
    replicas.advance_time(100)
    assert {first, second} <= set(replicas.replies)
    assert replicas.get_replica(1).status().view == 1
    assert replicas.get_replica(1).status().leader == NodeId(1)
