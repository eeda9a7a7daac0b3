"""Tests that a pending payment is queued under its bank even if the account's keys change after it
arrives.
"""

from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.transactions import OpenAccount, ReplaceKeys, Transaction
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool, PendingTransaction
from tests.sim.crypto import derive_spend_public_key
from tests.unit.node.core.mempool.pending_transactions import ME, build_pending
from tests.unit.node.core.replica_network import ReplicaNetwork

OLD, NEW, BANK = 1, 41, 1


def add_pending(
    network: ReplicaNetwork, draft: Transaction, key: int, bank: int
) -> PendingTransaction:
    """Queue a transaction under `bank` on validator 3 only, which is not the leader."""
    body = network.bodies.check(network.sign(draft, key))
    assert isinstance(body, CheckedBody)
    pending = PendingTransaction(body, bank, NodeId(2), b"")
    assert network.get_replica(3).pool.add(pending)
    return pending


def test_key_replacement_reassigns_pending_payments() -> None:
    network = ReplicaNetwork()
    old_key_payment = add_pending(network, network.transfer(BANK), OLD, BANK)
    new_key_payment = add_pending(network, network.transfer(BANK), NEW, UNKNOWN_BANK)
    unrelated = add_pending(network, network.transfer(2), 2, 2)
    template = network.transfer(BANK)
    rotation = ReplaceKeys(
        template.chain,
        template.lane,
        template.account,
        template.id,
        template.valid_until_ms,
        template.payload_root,
        template.account,
        (derive_spend_public_key(NEW),),
        1,
    )
    assert network.submit_one(0, network.sign(rotation, OLD)).state == "final"
    assert (old_key_payment.bank, new_key_payment.bank, unrelated.bank) == (UNKNOWN_BANK, BANK, 2)
    assert network.get_replica(3).pool._build_bank_queues().keys() == {UNKNOWN_BANK, BANK, 2}


def test_opening_account_assigns_pending_payment_to_bank() -> None:
    network = ReplicaNetwork()
    account = account_id(network.purse.chain, ParticipantId(BANK), 1)
    early = add_pending(network, network.transfer(BANK, account=account), NEW, UNKNOWN_BANK)
    template = network.transfer(BANK)
    opening = OpenAccount(
        template.chain,
        template.lane,
        template.account,
        template.id,
        template.valid_until_ms,
        template.payload_root,
        (derive_spend_public_key(NEW),),
        1,
        0,
        bytes(16),
    )
    assert network.submit_one(0, network.sign(opening, OLD)).state == "final"
    assert early.bank == BANK


def test_reassigned_transaction_keeps_order_and_counts_toward_new_quota() -> None:
    pool = Mempool(ME)
    first, second, third = (build_pending(bank) for bank in (1, 2, 1))
    for pending in (first, second, third):
        pool.add(pending)
    capacity = pool.bank_quotas.count_free_places(1), pool.bank_quotas.count_free_places(2)
    pool.reassign_bank(first, 2)
    pool.reassign_bank(first, 2)
    assert pool._build_bank_queues() == {1: [third], 2: [first, second]}
    assert (pool.bank_quotas.count_free_places(1), pool.bank_quotas.count_free_places(2)) == (
        capacity[0] + 1,
        capacity[1] - 1,
    )
    pool.mark_proposed([second.body.body_id])
    pool.reassign_bank(second, 1)
    assert pool._build_bank_queues()[1] == [third], "it is in a proposal"
    pool.requeue_proposed()
    assert pool._build_bank_queues()[1] == [second, third]
    pool.remove([pending.body.body_id for pending in (first, second, third)])
    assert (pool.proposable_count, pool._build_bank_queues()) == (0, {})
