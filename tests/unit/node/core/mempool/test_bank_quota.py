"""Neither forged transactions nor one busy account use up a bank's share of blocks and mempools."""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.mempool import copy_limit
from tallystick.node.core.mempool.bank_quota import BANK_WAITING_MAX, BankAllowance, BankQuotas
from tallystick.node.core.messages import Forward
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork


def test_forged_payments_do_not_consume_bank_quota() -> None:
    """Malicious validator 3 forwards payments from bank 0 signed with a wrong key. They may be
    ordered and rejected, but bank 0's real payment must be in the next block.
    """
    network = ReplicaNetwork(
        parameters=replace(STEADY, block_transactions_max=10), running=(0, 1, 2)
    )
    network.submit_one(1, network.issue(0))
    forged = [network.sign(network.transfer(0, 1), 99) for _ in range(200)]
    for node in (0, 1, 2):
        network.cut = {(a, b) for a in range(3) for b in range(3)}
        for offset in range(0, len(forged), 50):
            network.deliver_bodies(3, node, Forward(tuple(forged[offset : offset + 50])))
    start_height = network.get_replica(0).ledger.height
    token = network.submit(1, network.pay(0, 1))
    network.cut = set()
    network.advance_time(6_000)
    (answer,) = network.replies[token]
    assert answer.height is not None
    blocks_waited = answer.height - start_height
    assert blocks_waited <= 3, blocks_waited
    network.advance_time(3_000)
    record = network.get_replica(0).ledger.state.find_rejection_position(
        network.bodies.check(forged[-1]).body_id
    )
    assert record is not None


@patch.object(copy_limit, "COPIES_MAX", 1_000)
def test_forged_copies_do_not_delay_genuine_payment() -> None:
    """A client submits to malicious validator 3, which broadcasts copies signed with other keys.
    The client then retries on another node. The quota must suffice without the limit on copies.
    """
    network = ReplicaNetwork(
        parameters=replace(STEADY, block_transactions_max=10), running=(0, 1, 2)
    )
    network.submit_one(1, network.issue(0))
    draft = network.transfer(0, 1)
    forged = [network.sign(draft, key) for key in range(50, 200)]
    network.cut = {(a, b) for a in range(3) for b in range(3)}
    for node in (0, 1, 2):
        for offset in range(0, len(forged), 50):
            network.deliver_bodies(3, node, Forward(tuple(forged[offset : offset + 50])))
    start_height = network.get_replica(0).ledger.height
    token = network.submit(1, network.sign(draft, 0))
    network.cut = set()
    network.advance_time(6_000)
    (answer,) = network.replies[token]
    assert answer.height is not None
    assert answer.height - start_height <= 3, answer.height - start_height


def test_each_further_account_gets_half_of_the_remaining_reserve() -> None:
    allowance = BankAllowance(BankQuotas(), 0)
    counts = [sum(map(allowance.take_place, [bytes([number])] * 2_000)) for number in range(10)]
    assert counts == [BANK_WAITING_MAX, 100, 50, 25, 13, 6, 3, 2, 1, 0]


@pytest.mark.parametrize("has_bank_token", [True, False])
@pytest.mark.parametrize("is_flooder", [True, False])
def test_full_quota_refuses_only_the_account_that_filled_it(has_bank_token, is_flooder) -> None:
    network = ReplicaNetwork()
    replica, draft = network.get_replica(1), network.transfer()
    bank, quotas = replica.ledger.account(draft.account).participant, replica.pool.bank_quotas
    flooder = draft.account if is_flooder else bytes(20)
    for _ in range(BANK_WAITING_MAX):
        quotas.add(bank, flooder)
    token = network.submit(1, network.sign(draft, 0), participant=bank if has_bank_token else None)
    network.advance_time(500)
    (answer,) = network.replies[token]
    expected = ("refused", RejectReason.QUOTA_SPENT) if is_flooder else ("final", None)
    assert (answer.state, answer.reason) == expected
    assert quotas.count_by_account == {flooder: BANK_WAITING_MAX}
