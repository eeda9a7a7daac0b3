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
from tests.unit.node.core.lab import STEADY, ReplicaNetwork

OLD_KEY, NEW_KEY = 0, 41
ONE_TX_PER_BLOCK = replace(STEADY, block_transactions_max=1)


@pytest.fixture
def lab() -> ReplicaNetwork:
    """Return a network with one transaction per block, in which bank 0 has funds."""
    lab = ReplicaNetwork(parameters=ONE_TX_PER_BLOCK)
    assert lab.submit_one(0, lab.issue()).state == "final"
    return lab


def build_key_rotation(lab: ReplicaNetwork) -> bytes:
    template = lab.transfer()
    return lab.sign(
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


def get_outcome(lab: ReplicaNetwork, node: int, token: int) -> Outcome:
    assert token in lab.replies
    [response] = lab.replies[token]
    assert response.state == "final"
    return lab.get_replica(node).reader.receipt(response.height, response.index).outcome


def test_payment_signed_with_old_key_is_ordered_and_rejected(lab: ReplicaNetwork) -> None:
    """Both transactions are pending together, so the second block is proposed and validated before
    the first is final on any node.
    """
    start_height = lab.get_replica(0).ledger.height
    old_key_payment = lab.transfer()
    for token, raw in enumerate(
        (build_key_rotation(lab), lab.sign(old_key_payment, OLD_KEY)), start=1_000
    ):
        lab.post(lab.get_node(0), Submit(token, (raw,), Wait.FINAL, None))
    lab.run_until_idle()
    lab.advance_time(200)
    assert get_outcome(lab, 0, 1_000).status == Status.SETTLED
    rejected = get_outcome(lab, 0, 1_001)
    assert (rejected.status, BY_NUMBER[rejected.reason]) == (
        Status.REJECTED,
        RejectReason.WRONG_KEYS,
    )
    assert lab.heights() == [start_height + 2] * 4
    assert {box.core.status().view for box in lab.nodes.values()} == {0}
    # The id was not used, so the same payment settles when signed with the new key.
    assert (
        get_outcome(lab, 2, lab.submit(2, lab.sign(old_key_payment, NEW_KEY))).status
        == Status.SETTLED
    )


def test_validators_accept_block_with_transaction_signed_by_old_key(lab: ReplicaNetwork) -> None:
    """Two of the four validators are cut off from the payment's entry node and first see the
    payment in the proposal.
    """
    start_height = lab.get_replica(3).ledger.height
    lab.cut |= {(1, 2), (1, 3)}
    old_key_payment = lab.pay()
    lab.get_node(0).delayed_checks = []  # the leader receives the payment but verifies it later
    lab.submit(1, old_key_payment, wait=Wait.ACCEPTED)
    rotation_token = lab.submit(2, build_key_rotation(lab))
    lab.advance_time(20)
    lab.cut.clear()
    held_checks = lab.get_node(0).delayed_checks
    assert held_checks is not None
    lab._check_bodies(
        lab.get_node(0), held_checks.pop()
    )  # the key rotation is final before the leader verifies the payment
    lab.run_until_idle()
    while lab.get_replica(3).ledger.height < start_height + 1:
        lab.advance_time(5)
    lab.resume_checks(0)
    lab.advance_time(1_000)
    assert get_outcome(lab, 3, rotation_token).status == Status.SETTLED
    assert len(set(lab.heights())) == 1
    for requester in (2, 3):
        assert any(
            isinstance(message, BodiesRequest) for message in lab.sent_body_messages(requester)
        )
    response = lab.submit_one(3, old_key_payment)
    assert response.state == "final"
    assert (
        lab.get_replica(3).reader.receipt(response.height, response.index).outcome.status
        == Status.REJECTED
    )
