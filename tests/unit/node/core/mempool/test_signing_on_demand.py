"""Tests that validators sign an acknowledgement of a payment only when a client waits for
acceptance, and that acknowledgements and votes are sent only once durable.
"""

from tallystick.consensus.pbft.messages import Vote
from tallystick.network.wire.transactions.codec import body_id
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.events import Wait
from tallystick.node.core.ledger import schema
from tallystick.node.core.messages import Forward, Held
from tests.unit.node.core.replica_network import ReplicaNetwork


def count_batch_rows(network: ReplicaNetwork, node: int) -> int:
    return len(list(network.get_node(node).store.scan(schema.BATCH)))


def count_acknowledgements(network: ReplicaNetwork, node: int) -> int:
    return sum(isinstance(message, Held) for message in network.sent_body_messages(node))


def count_prepares(network: ReplicaNetwork, node: int) -> int:
    votes = [
        message for message in network.sent_consensus_messages(node) if isinstance(message, Vote)
    ]
    return sum(vote.phase == Phase.PREPARE for vote in votes)


def test_waiting_for_finality_needs_no_acknowledgements() -> None:
    network = ReplicaNetwork()
    assert network.submit_one(1, network.pay()).state == "final"
    assert [count_acknowledgements(network, node) for node in range(4)] == [0] * 4


def test_waiting_for_acceptance_collects_acknowledgements() -> None:
    network = ReplicaNetwork()
    assert network.submit_one(1, network.pay(), Wait.ACCEPTED).state == "accepted"
    assert [count_acknowledgements(network, node) for node in (0, 2, 3)] == [1] * 3


def test_later_wait_for_acceptance_forwards_payment_again() -> None:
    """With two of four validators running, nothing is ordered, but two acknowledgements are enough
    for acceptance.
    """
    network = ReplicaNetwork(running=(1, 2))
    raw = network.pay()
    network.submit(1, raw, wait=Wait.FINAL)
    assert count_acknowledgements(network, 2) == 0
    token = network.submit(1, raw, wait=Wait.ACCEPTED)
    network.advance_time(10)
    assert network.replies[token][0].state == "accepted"
    sign_flags = [
        message.sign for message in network.sent_body_messages(1) if isinstance(message, Forward)
    ]
    assert sign_flags == [False, True]
    assert count_batch_rows(network, 1) == 1, "the row of the first batch has served its time"


def test_unsigned_batch_is_not_persisted_alone() -> None:
    network = ReplicaNetwork(running=(1,))
    raw = network.pay()
    network.deliver_bodies(2, 1, Forward((raw,), sign=False))
    assert body_id(raw) in network.get_replica(1).pool
    assert count_batch_rows(network, 1) == 0
    network.crash(1)
    network.start(1)
    network.run_until_idle()
    assert body_id(raw) not in network.get_replica(1).pool, "nothing had been said about it"


def test_acknowledgement_also_persists_unsigned_batches() -> None:
    network = ReplicaNetwork(running=(1,))
    first, second = network.pay(), network.pay()
    network.deliver_bodies(2, 1, Forward((first,), sign=False))
    network.deliver_bodies(3, 1, Forward((second,)))
    assert count_batch_rows(network, 1) == 2
    network.crash(1)
    network.start(1)
    network.run_until_idle()
    assert body_id(first) in network.get_replica(1).pool


def test_batch_is_persisted_before_acknowledgement() -> None:
    network = ReplicaNetwork(running=(1,))
    raw = network.pay()
    network.deliver_bodies(2, 1, Forward((raw,), sign=False))
    network.get_node(1).held = []
    network.deliver_bodies(2, 1, Forward((raw,)))
    assert count_acknowledgements(network, 1) == 0, "its row is not on the disk yet"
    network.resume_disk(1)
    assert count_acknowledgements(network, 1) == 1
    assert count_batch_rows(network, 1) == 1


def test_vote_is_persisted_with_its_transactions() -> None:
    """Pending transactions are stored in the same write as the vote, so a node that sent PREPARE
    still has the block's transactions after a crash.
    """
    network = ReplicaNetwork()
    voter = next(node for node in range(4) if not network.get_replica(node).is_leader and node != 1)
    prepares_before, network.get_node(voter).held = count_prepares(network, voter), []
    network.submit(1, network.pay(), wait=Wait.FINAL)
    assert count_prepares(network, voter) == prepares_before
    batch = next(
        batch for batch, _ in network.get_node(voter).held or [] if batch.guard is not None
    )
    assert any(key.startswith(schema.PENDING) for key in batch.pairs)
    assert any(key.startswith(schema.BATCH) and row for key, row in batch.pairs.items())


def test_empty_batch_is_not_acknowledged() -> None:
    """An empty frame must not cost the receiver a signature and a disk write."""
    network = ReplicaNetwork()
    sent_before = len(network.sent)
    network.deliver_bodies(2, 1, Forward(()))
    assert network.get_node(1).find_traces("peer-garbage")
    assert len(network.sent) == sent_before
