"""Tests which transactions a follower awaits, and resends to the leader."""

from tallystick.node.core.mempool import resending
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool, PendingTransaction
from tallystick.node.core.mempool.resending import select_for_resend
from tests.unit.node.core.proposals.checked_bodies import make_checked_bodies

OWN_ID, PEER, BANK, OTHER_BANK = 0, 1, 1, 2


def test_many_banks_leave_half_of_a_resend_to_the_oldest_backlog(monkeypatch):
    monkeypatch.setattr(resending, "RESEND_TRANSACTIONS_MAX", 7)
    pool = fill_pool([BANK] * 6 + list(range(2, 10)))
    selected = select_for_resend(pool.group_orderable_by_bank(14))
    assert [pending.number for pending in selected] == [1, 7, 2, 8, 3, 9, 4]


def fill_pool(banks):
    pool = Mempool(OWN_ID)
    for body, bank in zip(make_checked_bodies(len(banks)), banks, strict=True):
        pool.add(PendingTransaction(body, bank, PEER, b""))
    return pool


def test_resend_reaches_a_payment_behind_junk_and_another_banks_backlog(monkeypatch):
    monkeypatch.setattr(resending, "RESEND_TRANSACTIONS_MAX", 3)
    pool = fill_pool([UNKNOWN_BANK] * 4 + [OTHER_BANK] * 4 + [BANK] * 2)
    selected = select_for_resend(pool.group_orderable_by_bank(9))
    assert [pending.number for pending in selected] == [5, 9, 6]


def test_junk_is_not_awaited_until_it_belongs_to_a_bank():
    pool = fill_pool([UNKNOWN_BANK])
    assert pool.find_bank_transaction() is None
    (pending,) = pool.group_orderable_by_bank(1)[UNKNOWN_BANK]
    pool.reassign_bank(pending, BANK)
    assert pool.find_bank_transaction() is pending
    pool.remove([pending.body.body_id])
    assert pool.find_bank_transaction() is None
