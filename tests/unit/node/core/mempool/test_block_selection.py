"""Blocks are shared by work between banks and accounts, however often the leader changes."""

from collections import Counter
from functools import cache
from itertools import cycle

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool, PendingTransaction
from tests.unit.node.core.proposals.checked_bodies import make_checked_bodies

SIZE, BUDGET, PLAIN, BLOCK_COUNT = 100, 2_000, 14, 36
make_bodies = cache(make_checked_bodies)


def select_indexes(transactions, transactions_max=SIZE, work_max=BUDGET):
    """Queue a transaction per (bank, account, signature count), and return a block's indexes."""
    pool = Mempool(0)
    for (bank, account, signature_count), body in zip(transactions, make_bodies(40), strict=False):
        witnesses = body.transaction.witnesses * signature_count
        transaction = replace(body.transaction, account=bytes([account]) * 20, witnesses=witnesses)
        pool.add(PendingTransaction(replace(body, transaction=transaction), bank, 0, b""))
    selected = pool.select_for_block(transactions_max, work_max)
    return [pool.get(body.body_id).number - 1 for body in selected]


def test_bank_keeps_its_order_of_arrival_while_blocks_have_room():
    assert select_indexes([(1, 1, 5), (1, 1, 1), (1, 2, 1)]) == [0, 1, 2]


def test_one_accounts_backlog_does_not_delay_another_account():
    assert select_indexes([(1, 1, 1)] * 9 + [(1, 2, 1)], transactions_max=3) == [0, 9, 1]


def test_cheap_payment_overtakes_many_costly_accounts_but_not_the_oldest():
    costly = [(1, account, 8) for account in range(20)]
    assert select_indexes([*costly, (1, 99, 1)], work_max=200) == [0, 20, 1]


def test_many_accounts_leave_a_third_of_the_block_to_a_busy_accounts_older_payments():
    crowd = [(1, account, 1) for account in range(30)]
    assert set(select_indexes([(1, 99, 1)] * 10 + crowd, transactions_max=21)) >= set(range(7))


def test_junk_gets_only_the_room_that_banks_leave():
    transactions = [(UNKNOWN_BANK, 1, 1)] * 3 + [(1, 2, 1)] * 3
    assert select_indexes(transactions, transactions_max=4) == [3, 4, 5, 0]


TRANSACTIONS = st.tuples(st.integers(0, 3), st.integers(0, 2), st.integers(1, 8))


@given(st.lists(TRANSACTIONS, min_size=1, max_size=40), st.integers(4, 12))
def test_block_takes_every_banks_oldest_and_keeps_each_accounts_order(transactions, room):
    indexes = select_indexes(transactions, room)
    banks = [bank for bank, _, _ in transactions]
    assert set(indexes) >= {banks.index(bank) for bank in banks}
    for sender in {transaction[:2] for transaction in transactions}:
        queued = [index for index, each in enumerate(transactions) if each[:2] == sender]
        taken = [index for index in indexes if index in queued]
        assert taken == queued[: len(taken)]


def measure_shares(patterns):
    """Return each bank's metered work. Every bank has an endless backlog, whose work repeats its
    pattern. The mempool learns only what a follower does, as if each block had a new leader.
    """
    costs = [cycle(pattern) for pattern in patterns]
    bodies = make_bodies(SIZE * len(costs))
    banks = {body.body_id: index % len(costs) for index, body in enumerate(bodies)}
    pool, totals, included = Mempool(0), Counter(), bodies
    for _ in range(BLOCK_COUNT):
        pool.add(*(PendingTransaction(body, banks[body.body_id], 2, b"") for body in included))
        included, work = [], []
        for body in pool.select_for_block(SIZE, BUDGET):
            if sum(work) < BUDGET:
                included.append(body)
                work.append(next(costs[banks[body.body_id]]))
                totals[banks[body.body_id]] += work[-1]
        pool.work_estimates.fade()
        if sum(work) >= BUDGET:
            pool.record_full_block(included, work)
        pool.remove([body.body_id for body in included])
        pool.requeue_proposed()
    return totals


@pytest.mark.parametrize("bank_count", [1, 9])
@pytest.mark.parametrize(
    "pattern",
    [[100], [BUDGET // 2], [3 * BUDGET], [PLAIN, BUDGET], [BUDGET] * 3 + [PLAIN] * 12],
)
def test_bank_with_undeclared_work_leaves_half_of_the_blocks(pattern, bank_count):
    totals = measure_shares([pattern, *[[PLAIN]] * bank_count])
    for bank in range(1, bank_count + 1):
        assert totals[bank] / PLAIN >= 0.45 * BLOCK_COUNT * SIZE / bank_count
    assert totals[0] > pattern[0], "the costly bank is served again"


def test_banks_with_steady_costs_get_similar_work():
    totals = measure_shares([[25], [60], [100]])
    assert max(totals.values()) < 1.1 * min(totals.values())
