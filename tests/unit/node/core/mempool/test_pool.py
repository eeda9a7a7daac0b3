"""Tests for the mempool: size limits, fairness between banks, at most one transaction per digest in
a block, and expiry.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick.contracts.execution_cost import work_of
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.bank_quota import BANK_WAITING_MAX
from tallystick.node.core.mempool.pool import (
    BANK_NOT_LOOKED_UP,
    FREE_CAPACITY_MIN,
    OWN_WAITING_MAX,
    PEER_PENDING_MAX,
    RECENTLY_REMOVED_MAX,
    UNKNOWN_BANK,
    Mempool,
    PendingTransaction,
)
from tests.unit.node.core.mempool.pending_transactions import (
    ME,
    PEER,
    REPLICAS,
    build_body,
    build_pending,
)
from tests.unit.node.core.replica_network import ReplicaNetwork

PAYMENT_COST = work_of(REPLICAS.transfer()) + 10
"""The execution cost of a payment with one signature."""


def build_pool(*banks: int) -> Mempool:
    pool = Mempool(ME)
    for bank in banks:
        assert pool.add(build_pending(bank))
    return pool


def list_banks(pool: Mempool, bodies: list[CheckedBody]) -> list[int]:
    return [get_pending(pool, transaction).bank for transaction in bodies]


def get_pending(pool: Mempool, checked_body: CheckedBody) -> PendingTransaction:
    pending = pool.get(checked_body.body_id)
    if pending is None:
        raise KeyError(checked_body.body_id)
    return pending


def test_duplicate_transaction_is_counted_once() -> None:
    pool = Mempool(ME)
    pending = build_pending()
    assert pool.add(pending)
    assert not pool.add(pending)
    assert (len(pool), pool.proposable_count, pool.orderable_count, pool.arrival_count) == (
        1,
        1,
        1,
        1,
    )


def test_taking_transactions_respects_limit_and_reduces_ready_count() -> None:
    pool = build_pool(0, 0, 0)
    first = pool.select_for_block(2, 10_000)
    assert len(first) == 2
    assert (len(pool), pool.proposable_count) == (3, 1)
    assert len(pool.select_for_block(2, 10_000)) == 1
    assert pool.select_for_block(2, 10_000) == []


def test_flooding_bank_does_not_starve_others() -> None:
    pool = build_pool(*([0] * 50), 1, 2, 1)
    served_banks = list_banks(pool, pool.select_for_block(8, 10_000))
    assert served_banks.count(1) == 2
    assert served_banks.count(2) == 1
    assert served_banks.count(0) == 5


@given(st.lists(st.integers(0, 4), min_size=1, max_size=60), st.integers(1, 30))
def test_every_bank_gets_fair_share_of_block(banks: list[int], size: int) -> None:
    """A bank with pending transactions gets at least an equal share of the block, give or take one
    for rounding.
    """
    pool = Mempool(ME)
    for index, bank in enumerate(banks):
        pool.add(PendingTransaction(PREBUILT_BODIES[index], bank, ME, b""))
    served_banks = list_banks(pool, pool.select_for_block(size, 10_000))
    assert len(served_banks) == min(size, len(banks))
    share = size // len(set(banks))
    for bank in set(banks):
        assert served_banks.count(bank) >= min(share, banks.count(bank))


PREBUILT_BODIES = [build_body() for _ in range(60)]


def test_block_respects_cost_limit_but_includes_at_least_one_transaction() -> None:
    pool = build_pool(0, 0, 0)
    assert len(pool.select_for_block(10, 2 * PAYMENT_COST)) == 2
    assert len(build_pool(0, 0).select_for_block(10, 2 * PAYMENT_COST - 1)) == 1
    assert len(build_pool(0, 0).select_for_block(10, 1)) == 1


def test_block_includes_one_transaction_per_digest() -> None:
    draft = REPLICAS.transfer()
    pool = Mempool(ME)
    genuine, forged = build_body(REPLICAS.sign(draft, 0)), build_body(REPLICAS.sign(draft, 99))
    pool.add(PendingTransaction(genuine, 0, ME, b""))
    pool.add(PendingTransaction(forged, UNKNOWN_BANK, PEER, b""))
    assert len(pool.select_for_block(10, 10_000)) == 1
    used_ids = {genuine.key: genuine.digest}
    assert pool.find_duplicates(used_ids) == {genuine.digest: [genuine.body_id, forged.body_id]}
    assert (
        pool.find_duplicates({genuine.key: b"another digest", b"another id": genuine.digest}) == {}
    )
    pool.remove([genuine.body_id])
    assert pool.find_duplicates(used_ids) == {genuine.digest: [forged.body_id]}
    assert pool.has_key(genuine.key)
    assert len(pool.select_for_block(10, 10_000)) == 1
    pool.remove([forged.body_id])
    assert pool.find_duplicates(used_ids) == {}
    assert not pool.has_key(genuine.key)


def test_returned_transactions_keep_arrival_order() -> None:
    pool = build_pool(0, 1, 0)
    before = pool.list_oldest(10, 10)
    pool.select_for_block(2, 10_000)
    pool.requeue_proposed()
    assert pool.proposable_count == 3
    assert pool.list_oldest(10, 10) == before
    assert len(pool.select_for_block(3, 10_000)) == 3


def test_claimed_transactions_are_not_proposed_again() -> None:
    pool = build_pool(0, 0)
    first = pool.select_for_block(1, 10_000)
    pool.requeue_proposed()
    pool.mark_proposed([transaction.body_id for transaction in first])
    pool.mark_proposed([body_id(b"unknown")])
    assert pool.proposable_count == 1
    assert first[0] not in pool.select_for_block(5, 10_000)


@pytest.mark.parametrize(("entry", "bound"), [(ME, OWN_WAITING_MAX), (PEER, PEER_PENDING_MAX)])
def test_capacity_is_tracked_per_entry_node(entry: NodeId, bound: int) -> None:
    pool = Mempool(ME)
    assert pool.remaining_capacity(entry) == bound
    pending = build_pending(entry=entry)
    pool.add(pending)
    assert pool.remaining_capacity(entry) == bound - 1
    pool._count_by_entry_node[entry] = bound
    assert pool.remaining_capacity(entry) == 0
    pool._count_by_entry_node[entry] = bound + 5
    assert pool.remaining_capacity(entry) == 0, "a restart may find more than a client may hand in"
    pool._count_by_entry_node[entry] = bound
    pool.remove([pending.body.body_id])
    assert pool.remaining_capacity(entry) == 1
    assert pool.remaining_capacity(NodeId(2)) == PEER_PENDING_MAX


def test_bank_limit_is_below_node_limit() -> None:
    pool = Mempool(ME)
    pending = build_pending(7)
    pool.add(pending)
    pool.add(build_pending(7, PEER))
    assert pool.bank_quotas.count_free_places(7) == BANK_WAITING_MAX - 1, (
        "a peer's clients do not count"
    )
    assert BANK_WAITING_MAX < OWN_WAITING_MAX
    pool.remove([pending.body.body_id])
    assert pool.bank_quotas.count_free_places(7) == BANK_WAITING_MAX


def test_submission_above_pool_limit_is_overloaded() -> None:
    network = ReplicaNetwork(members=4, running=(0,))
    pool = network.get_replica(0).pool
    pool._count_by_entry_node[NodeId(0)] = OWN_WAITING_MAX - 1
    token = network.submit(0, network.pay(), network.pay(1, 2))
    node = network.get_node(0)
    assert node.core.intake.batches.submissions._open[token].answers[1] is not None
    assert network.replies == {}
    answers = node.core.intake.batches.submissions._open[token].answers
    assert [
        None if answer is None or answer.reason is None else answer.reason.code
        for answer in answers
    ] == [None, "OVERLOADED"]


# -- expiry --


def test_transaction_expires_one_ms_after_deadline() -> None:
    pool = Mempool(ME)
    pending = build_pending(valid_until_ms=10_500)
    pool.add(pending)
    assert pool.find_expired(10_500) == []
    assert pool.find_expired(10_501) == [pending.body.body_id]
    assert pool.find_expired(10_502) == []


def remove_expired(pool: Mempool, at_ms: int) -> int:
    """Remove the transactions that have expired by `at_ms` and return their count."""
    return len(pool.remove(pool.find_expired(at_ms)))


def test_deadlines_within_one_second_expire_individually() -> None:
    pool = Mempool(ME)
    for until_ms in (10_100, 10_200, 10_900, 11_000):
        pool.add(build_pending(valid_until_ms=until_ms))
    assert [remove_expired(pool, at_ms) for at_ms in (10_150, 10_950, 11_000, 99_000)] == [
        1,
        2,
        0,
        1,
    ]


def test_first_sweep_finds_all_overdue_transactions() -> None:
    """After a restart, the mempool has not been swept yet, and its transactions may be long past
    their deadlines.
    """
    pool = Mempool(ME)
    for until_ms in (1_000, 5_000_000, 9_999_999):
        pool.add(build_pending(valid_until_ms=until_ms))
    assert remove_expired(pool, 9_999_999) == 2
    assert remove_expired(pool, 10_000_000) == 1


def test_sweep_handles_large_time_jump() -> None:
    pool = Mempool(ME)
    pool.find_expired(1_000)
    pool.add(build_pending(valid_until_ms=2_000))
    pool.add(build_pending(valid_until_ms=10**12))
    assert remove_expired(pool, 10**11) == 1


def test_early_transaction_is_not_ready_until_eligible() -> None:
    pool = Mempool(ME)
    pending = build_pending(valid_until_ms=50_000)
    pool.add(pending, latest_deadline_ms=0)
    assert (len(pool), pool.proposable_count, pool.orderable_count) == (1, 0, 0)
    pool.requeue_proposed()
    assert pool.select_for_block(5, 10_000) == []
    pool.promote_eligible(49_999)
    assert pool.orderable_count == 0
    pool.promote_eligible(50_000)
    assert (pool.proposable_count, pool.orderable_count) == (1, 1)
    assert pool.select_for_block(5, 10_000) == [pending.body]


def test_early_transaction_can_be_claimed_or_expire() -> None:
    pool = Mempool(ME)
    first, second = build_pending(valid_until_ms=50_000), build_pending(valid_until_ms=60_000)
    for transaction in (first, second):
        pool.add(transaction, latest_deadline_ms=0)
    pool.mark_proposed([first.body.body_id])
    assert pool.orderable_count == 1, "another leader's clock is ahead: it is in a proposal now"
    pool.remove([first.body.body_id])
    assert pool.find_expired(60_001) == [second.body.body_id]
    pool.remove([second.body.body_id])
    assert (len(pool), pool.orderable_count, pool.proposable_count) == (0, 0, 0)


def test_recently_removed_transaction_is_still_known() -> None:
    pool = build_pool(0)
    (removed,) = pool.select_for_block(1, 10_000)
    pool.remove([removed.body_id])
    assert removed.body_id not in pool
    assert pool.filter_known([removed.body_id, body_id(b"other")]) == {removed.body_id}


def test_removed_id_history_is_bounded() -> None:
    pool = Mempool(ME)
    ids = [BodyId(number.to_bytes(32, "big")) for number in range(2 * RECENTLY_REMOVED_MAX)]
    known_counts = []
    for offset in range(0, len(ids), 2_048):
        pool.remove(ids[offset : offset + 2_048])
        known_counts.append(len(pool.filter_known(ids)))
        assert pool.filter_known(ids[offset : offset + 2_048]) == set(ids[offset : offset + 2_048])
    assert max(known_counts) <= RECENTLY_REMOVED_MAX
    assert min(known_counts[RECENTLY_REMOVED_MAX // 2_048 :]) >= RECENTLY_REMOVED_MAX // 2


def test_bank_lookup_is_lazy_and_happens_once() -> None:
    lookups: list[CheckedBody] = []

    def look_up_bank(body: CheckedBody) -> int:
        lookups.append(body)
        return 5

    pool = Mempool(ME, look_up_bank)
    local, forwarded = build_pending(BANK_NOT_LOOKED_UP), build_pending(BANK_NOT_LOOKED_UP, PEER)
    for transaction in (local, forwarded):
        pool.add(transaction)
    assert lookups == [local.body], "its bank's room is counted"
    assert pool.bank_quotas.count_free_places(5) == BANK_WAITING_MAX - 1
    assert pool._build_bank_queues()[5][0] is local
    assert list_banks(pool, pool.select_for_block(5, 10_000)) == [5, 5]
    assert lookups == [local.body, forwarded.body]


def test_bulk_add_matches_individual_adds() -> None:
    pool, duplicate = Mempool(ME), build_pending()
    batch = [
        duplicate,
        build_pending(1, valid_until_ms=50_000),
        build_pending(1, valid_until_ms=50_001),
        duplicate,
    ]
    assert list(pool.add(*batch, latest_deadline_ms=50_000)) == [
        transaction.body.body_id for transaction in batch[:3]
    ]
    assert [transaction.number for transaction in batch[:3]] == [1, 2, 3]
    assert (len(pool), pool.arrival_count, pool.proposable_count, pool.orderable_count) == (
        3,
        3,
        1,
        1,
    )
    assert pool.remaining_capacity(ME) == OWN_WAITING_MAX - 3
    assert not pool.add(*batch)


def test_early_transaction_is_forwarded_last() -> None:
    pool = Mempool(ME)
    early, due = (
        build_body(REPLICAS.pay(payer=0)),
        [build_body(REPLICAS.pay(payer=0)) for _ in range(3)],
    )
    pool.add(PendingTransaction(early, 0, ME, b""), latest_deadline_ms=0)
    for transaction in due:
        pool.add(PendingTransaction(transaction, 0, ME, b""))
    assert pool.list_oldest(9, 2) == ([transaction.raw for transaction in due[:2]], 3)
    assert pool.list_oldest(3, 9) == ([*(transaction.raw for transaction in due[:2]), early.raw], 3)
    assert pool.list_oldest(9, 4) == ([*(transaction.raw for transaction in due), early.raw], 9)
    pool.promote_eligible(early.transaction.valid_until_ms)
    assert pool.list_oldest(9, 4) == ([*(transaction.raw for transaction in due), early.raw], 5)


def test_capacity_check_requires_minimum_free_space() -> None:
    replica = ReplicaNetwork(members=4, running=(0,)).get_replica(0)
    replica.pool._count_by_entry_node[replica.node_id] = OWN_WAITING_MAX - FREE_CAPACITY_MIN
    assert replica.has_capacity
    replica.pool._count_by_entry_node[replica.node_id] += 1
    assert not replica.has_capacity


def test_excluded_transactions_return_to_pool_in_order() -> None:
    pool = build_pool(0, 0, 0, 0)
    taken = pool.select_for_block(3, 10_000)
    pool.requeue_left_out(taken[:1], taken[1:])
    assert pool.proposable_count == 3
    assert pool.select_for_block(10, 10_000)[:2] == taken[1:]


def test_bank_that_has_spent_a_whole_block_goes_last_in_the_next() -> None:
    pool = build_pool(0, 0, 1, 1, 2)
    taken = pool.select_for_block(10, 10_000)
    pool.requeue_left_out(taken[:1], taken[1:], [10_000])
    assert list_banks(pool, pool.select_for_block(10, 10_000)) == [1, 2, 1, 0]
