"""Tests for reusing an expired idempotency key, on validators that process the two payments
separately and on one that catches up on both together.
"""

from msgspec.structs import replace

from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import Transfer
from tallystick.node.maintenance.verify.findings import Depth
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork
from tests.unit.node.maintenance.sample_ledgers import read_stored_rows, verify_rows

SHORT = replace(STEADY, max_validity_ms=70_000)


def submit_and_get_reason(replicas: ReplicaNetwork, payment: Transfer) -> str:
    """Submit the payment and return its reason code, or an empty string if it settles."""
    answer = replicas.submit_one(0, replicas.sign(payment, 0))
    assert answer.state == "final"
    record = replicas.get_replica(0).ledger.block(answer.height)
    assert record is not None
    reason = OUTCOME.decode(record.outcomes[answer.index]).reason
    return BY_NUMBER[reason].code if reason else ""


def test_all_validators_agree_when_id_becomes_reusable() -> None:
    network = ReplicaNetwork(parameters=SHORT)
    network.submit_one(0, network.issue())
    network.cut = {pair for other in (0, 1, 2) for pair in ((3, other), (other, 3))}
    first = network.transfer()
    assert submit_and_get_reason(network, first) == ""
    taken_ms = network.get_replica(0).ledger.time_ms
    network.advance_time(id_reservation_ms(SHORT) - (network.now_ms - taken_ms) - 30_000)
    early_reuse = replace(first, valid_until_ms=network.now_ms + 5_000)
    assert submit_and_get_reason(network, early_reuse) == "ID_TAKEN"
    network.advance_time(60_000)
    late_reuse = replace(first, valid_until_ms=network.now_ms + 5_000)
    assert submit_and_get_reason(network, late_reuse) == ""
    assert network.get_replica(0).ledger.time_ms > taken_ms + id_reservation_ms(SHORT)
    assert network.submit_one(0, network.sign(first, 0)).state == "refused"
    network.cut = set()
    network.advance_time(120_000)
    assert len(set(network.heights())) == 1
    assert not any(box.halted for box in network.nodes.values())
    assert network.balance(3, 1) == 2 * first.amount_minor
    for node in (0, 3):
        assert verify_rows(network, read_stored_rows(network, node), Depth.EXECUTE).findings == ()
