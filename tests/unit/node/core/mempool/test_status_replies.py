"""Regression tests that a node reports a payment's status as soon as it can determine it."""

from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import ClientGone, Wait
from tallystick.node.core.ledger import schema
from tests.unit.node.core.replica_network import ReplicaNetwork


def count_batch_rows(network: ReplicaNetwork, node: int) -> int:
    return len(list(network.get_node(node).store.scan(schema.BATCH)))


def test_payment_forwarded_by_peer_is_reported_received() -> None:
    """A client retries on a second node, which already received the payment from a peer."""
    network = ReplicaNetwork(running=(1, 2))
    raw = network.pay()
    network.submit(1, raw, wait=Wait.RECEIVED)
    assert network.submit_one(2, raw, wait=Wait.RECEIVED).state == "received"


def test_payment_restored_from_disk_is_reported_received() -> None:
    network = ReplicaNetwork(running=(1,))
    raw = network.pay()
    network.submit(1, raw, wait=Wait.RECEIVED)
    network.crash(1)
    network.start(1)
    network.run_until_idle()
    assert network.submit_one(1, raw, wait=Wait.RECEIVED).state == "received"


def test_disconnecting_client_gets_received_status() -> None:
    network = ReplicaNetwork(running=(1, 2))
    raw = network.pay()
    network.submit(1, raw, wait=Wait.RECEIVED)
    token = network.submit(2, raw, wait=Wait.FINAL)
    network.deliver_event(2, ClientGone(token))
    assert network.replies[token][0].state == "received"


def test_forwarded_payment_can_be_accepted_on_second_node() -> None:
    """The entry node is down. Nothing becomes final without a quorum, but f+1 validators can still
    acknowledge the payment.
    """
    network = ReplicaNetwork(running=(1, 2, 3))
    network.cut = {(1, 3)}
    payments = [network.pay() for _ in range(3)]
    for raw in payments:
        network.submit(1, raw, wait=Wait.RECEIVED)
    network.crash(1)
    network.cut = set()
    tokens = [network.submit(2, raw, wait=Wait.ACCEPTED) for raw in (*payments, payments[0])]
    network.advance_time(20)
    answers = [network.replies[token][0] for token in tokens]
    assert {answer.state for answer in answers} == {"accepted"}
    assert all({NodeId(2), NodeId(3)} == {node for node, _ in answer.holders} for answer in answers)
    network.start(0)
    network.start(1)
    network.run_until_idle()
    network.advance_time(3_000)
    assert [network.submit_one(2, raw).state for raw in payments] == ["final"] * 3
    assert [count_batch_rows(network, node) for node in range(4)] == [0, 0, 0, 0]


def test_rebatching_with_same_digest_leaves_no_stale_row() -> None:
    """A batch with one transaction has the same digest on every node."""
    network = ReplicaNetwork(running=(1, 2))
    raw = network.pay()
    network.submit(1, raw, wait=Wait.RECEIVED)
    token = network.submit(2, raw, wait=Wait.ACCEPTED)
    network.advance_time(20)
    assert network.replies[token][0].state == "accepted"
    assert count_batch_rows(network, 2) == 1
    network.crash(2)
    network.start(2)
    for node in (0, 3):
        network.start(node)
    network.run_until_idle()
    network.advance_time(3_000)
    assert network.submit_one(2, raw).state == "final"
    assert [count_batch_rows(network, node) for node in range(4)] == [0, 0, 0, 0]


def test_copy_signed_with_wrong_key_does_not_hide_pending_payment() -> None:
    """A copy with the same account and id but a wrong key is refused. The real payment stays
    pending.
    """
    network = ReplicaNetwork(running=(1,))
    draft = network.transfer()
    key = draft.account + draft.id
    network.submit(1, network.sign(draft, 0), wait=Wait.RECEIVED)
    assert network.get_replica(1).pool.has_key(key)
    assert network.submit_one(1, network.sign(draft, 2)).state == "refused"
    assert network.get_replica(1).pool.has_key(key)


def test_final_payment_is_no_longer_pending() -> None:
    network = ReplicaNetwork()
    draft = network.transfer()
    network.submit(1, network.sign(draft, 0))
    assert not any(
        network.get_replica(node).pool.has_key(draft.account + draft.id) for node in range(4)
    )
