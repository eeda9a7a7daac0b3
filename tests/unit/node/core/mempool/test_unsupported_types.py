"""Tests that a transaction type that the current protocol level does not support is refused before
ordering, with an explanation.
"""

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Payment
from tests.unit.node.core.replica_network import ReplicaNetwork


def test_unsupported_type_is_refused_without_using_id() -> None:
    network = ReplicaNetwork()
    transfer = network.transfer(1)
    payment = Payment(
        transfer.chain,
        transfer.lane,
        transfer.account,
        transfer.id,
        transfer.valid_until_ms,
        transfer.payload_root,
        transfer.creditor,
        transfer.asset,
        transfer.amount_minor,
        0,
        bytes(32),
    )
    answer = network.submit_one(0, network.sign(payment, 1))
    assert (answer.state, answer.reason) == ("refused", RejectReason.NOT_AT_THIS_LEVEL)
    assert "does not support this transaction type yet" in RejectReason.NOT_AT_THIS_LEVEL.sentence
    assert network.submit_one(0, network.sign(transfer, 1)).state == "final", "its id is still free"
