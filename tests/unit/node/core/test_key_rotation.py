"""Tests for replacing an account's keys while payments signed with the old keys are in flight
(known bug P20).

A block's validity depends only on its bytes, its header and the used ids. Authorization failures
produce receipts and never invalidate a block.
"""

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import ReplaceKeys
from tallystick.node.core.events import Submit, Wait
from tallystick.node.core.messages import BodiesRequest
from tests.sim.crypto import derive_spend_public_key
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork

OLD_KEY, NEW_KEY = 0, 41
ONE_TX_PER_BLOCK = replace(STEADY, block_transactions_max=1)


@pytest.fixture
def replicas() -> ReplicaNetwork:
    """Return a network with one transaction per block, in which bank 0 has funds."""
    replicas = ReplicaNetwork(parameters=ONE_TX_PER_BLOCK)
    assert replicas.submit_one(0, replicas.issue()).state == "final"
    return replicas


def build_key_rotation(replicas: ReplicaNetwork) -> bytes:
    template = replicas.transfer()
    return replicas.sign(
        ReplaceKeys(
            template.chain,
            template.lane,
            template.account,
            template.id,
            template.valid_until_ms,
            template.payload_root,
            template.account,
            (derive_spend_public_key(NEW_KEY),),
            1,
        ),
        OLD_KEY,
    )


def get_outcome(replicas: ReplicaNetwork, node: int, token: int) -> Outcome:
    assert token in replicas.replies
    [response] = replicas.replies[token]
    assert response.state == "final"
    return replicas.get_replica(node).reader.receipt(response.height, response.index).outcome


def test_payment_signed_with_old_key_is_ordered_and_rejected(replicas: ReplicaNetwork) -> None:
    """Both transactions are pending together, so the second block is proposed and validated before
    the first is final on any node.
    """
    start_height = replicas.get_replica(0).ledger.height
    old_key_payment = replicas.transfer()
    for token, raw in enumerate(
        (build_key_rotation(replicas), replicas.sign(old_key_payment, OLD_KEY)), start=1_000
    ):
        replicas.post(replicas.get_node(0), Submit(token, (raw,), Wait.FINAL, None))
    replicas.run_until_idle()
    replicas.advance_time(200)
    assert get_outcome(replicas, 0, 1_000).status == Status.SETTLED
    rejected = get_outcome(replicas, 0, 1_001)
    assert (rejected.status, BY_NUMBER[rejected.reason]) == (
        Status.REJECTED,
        RejectReason.WRONG_KEYS,
    )
    assert replicas.heights() == [start_height + 2] * 4
    assert {box.core.status().view for box in replicas.nodes.values()} == {0}
    # The id was not used, so the same payment settles when signed with the new key.
    assert (
        get_outcome(replicas, 2, replicas.submit(2, replicas.sign(old_key_payment, NEW_KEY))).status
        == Status.SETTLED
    )


def test_validators_accept_block_with_transaction_signed_by_old_key(
    replicas: ReplicaNetwork,
) -> None:
    """Two of the four validators are cut off from the payment's entry node and first see the
    payment in the proposal.
    """
    start_height = replicas.get_replica(3).ledger.height
    replicas.cut |= {(1, 2), (1, 3)}
    old_key_payment = replicas.pay()
    replicas.get_node(
        0
    ).delayed_checks = []  # the leader receives the payment but verifies it later
    replicas.submit(1, old_key_payment, wait=Wait.ACCEPTED)
    rotation_token = replicas.submit(2, build_key_rotation(replicas))
    replicas.advance_time(20)
    replicas.cut.clear()
    held_checks = replicas.get_node(0).delayed_checks
    assert held_checks is not None
    replicas._check_bodies(
        replicas.get_node(0), held_checks.pop()
    )  # the key rotation is final before the leader verifies the payment
    replicas.run_until_idle()
    while replicas.get_replica(3).ledger.height < start_height + 1:
        replicas.advance_time(5)
    replicas.resume_checks(0)
    replicas.advance_time(1_000)
    assert get_outcome(replicas, 3, rotation_token).status == Status.SETTLED
    assert len(set(replicas.heights())) == 1
    for requester in (2, 3):
        assert any(
            isinstance(message, BodiesRequest) for message in replicas.sent_body_messages(requester)
        )
    response = replicas.submit_one(3, old_key_payment)
    assert response.state == "final"
    assert (
        replicas.get_replica(3).reader.receipt(response.height, response.index).outcome.status
        == Status.REJECTED
    )
