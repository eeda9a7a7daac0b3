"""Tests which rounds count against a leader, and what is resent to it."""

from functools import cache
from itertools import repeat

import pytest

from tallystick.network.wire.bounds import MEMBERS_MAX
from tallystick.network.wire.genesis import Parameters
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.mempool import resending
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool, PendingTransaction
from tallystick.node.core.mempool.resending import ResendCoverage, select_for_resend
from tallystick.node.core.messages import BODY_MESSAGE
from tallystick.node.core.proposals.verification_time import VerificationMeter
from tallystick.node.core.proposals.waiting_time import (
    LATE_ROUNDS_MAX,
    RoundTiming,
    WaitingTimeMonitor,
)
from tests.unit.node.core.proposals.checked_bodies import make_checked_bodies

BLOCK_SIZE = 10
PARAMETERS = Parameters(block_transactions_max=BLOCK_SIZE)
OWN_ID, PEER, BANK, OTHER_BANK = 0, 1, 1, 2
ROUNDS = 3 * LATE_ROUNDS_MAX


make_bodies = cache(make_checked_bodies)


def count_rounds(
    block, *, rate=1, is_resent=True, entry=PEER, announced_in=1, work=None, stretches=()
):
    """Return after how many rounds the leader is reported, or None. One payment of `BANK` waits,
    and each round has `rate` blocks with this many hidden transactions per bank.
    """
    waiting, *samples = make_bodies(1 + len(block))
    banks = {body.body_id: bank for body, bank in zip(samples, block, strict=True)}
    bodies = [body for body in samples for _ in range(block[banks[body.body_id]])]
    metered = [work.get(banks[body.body_id], 14) for body in bodies] if work else ()
    pool = Mempool(OWN_ID, lambda body: banks[body.body_id])
    pool.add(PendingTransaction(waiting, BANK, entry, b""))
    monitor = WaitingTimeMonitor(pool, PARAMETERS)
    coverage = ResendCoverage(1, {} if is_resent else {BANK: 1})
    for number in range(ROUNDS):
        ids = [key[: resending.SHORT_ID_BYTES] for key in banks if number >= announced_in]
        timing = RoundTiming(stretch_percent=200 if number in stretches else 100)
        if monitor.start_round(pool.group_orderable_by_bank(1), coverage, ids, timing) == BANK:
            return number
        for _ in range(rate):
            monitor.on_block_final(bodies, metered)
    return None


@pytest.mark.parametrize(
    "block", [{}, {BANK: 1}, {OTHER_BANK: BLOCK_SIZE}, {BANK: 1, UNKNOWN_BANK: BLOCK_SIZE - 1}]
)
def test_leader_that_hardly_serves_a_bank_is_reported(block):
    assert count_rounds(block) == LATE_ROUNDS_MAX + bool(block)


def test_volume_does_not_make_up_for_an_unfair_share():
    assert count_rounds({BANK: 1, OTHER_BANK: BLOCK_SIZE - 1}, rate=100) == 9
    costly = {OTHER_BANK: PARAMETERS.block_work_max}
    assert count_rounds({BANK: 1, OTHER_BANK: 1}, rate=100, work=costly) == 10


@pytest.mark.parametrize(
    ("share", "work", "rate_min"), [(5, None, 3), (1, {BANK: 20_000, OTHER_BANK: 20_000}, 2)]
)
def test_full_and_fair_blocks_excuse_the_wait_only_at_pace(share, work, rate_min):
    block = {BANK: share, OTHER_BANK: share}
    assert count_rounds(block, rate=rate_min, work=work) is None
    assert count_rounds(block, rate=1, work=work) <= 2 * LATE_ROUNDS_MAX


def test_later_payments_excuse_only_a_limited_wait():
    for block in ({BANK: BLOCK_SIZE}, dict.fromkeys(range(BLOCK_SIZE), 1)):
        assert count_rounds(block, rate=6, announced_in=2) is None
        assert count_rounds(block, rate=6, announced_in=3) in range(2 * LATE_ROUNDS_MAX + 1)


def test_stretched_round_counts_as_two():
    block, always = {BANK: BLOCK_SIZE}, range(ROUNDS)
    assert count_rounds({}, stretches=always) == 3
    assert count_rounds(block, rate=6, announced_in=1, stretches=always) is None
    assert count_rounds(block, rate=6, announced_in=2, stretches=always) == 4
    assert count_rounds(block, rate=6, announced_in=2, stretches=always[2:]) is None


@pytest.mark.parametrize(("final_count", "spent_ms"), [(0, 0), (1, 80), (10, 800), (20, 800)])
def test_only_the_verification_of_final_transactions_is_excused(final_count, spent_ms):
    meter = VerificationMeter()
    for is_verifying, now_ms in ((True, 100), (True, 500), (False, 900), (False, 1_000)):
        meter.record_activity(is_verifying, now_ms)
    meter.record_verified(make_bodies(10))
    meter.record_final(make_bodies(20)[:final_count])
    assert meter.end_round() == spent_ms


@pytest.mark.parametrize(
    ("leader", "faults", "counts"),
    [(2, 1, [1_024, 476, 0]), (2, 2, [750, 0, 0]), (PEER, 1, [0, 0, 0])],
)
def test_omitted_transactions_are_sent_once_and_within_the_quota(leader, faults, counts):
    pool = Mempool(OWN_ID)
    pool.add(*(PendingTransaction(body, BANK, PEER, b"") for body in make_bodies(1_501)))
    monitor, queues = WaitingTimeMonitor(pool, PARAMETERS), pool.group_orderable_by_bank(1_501)
    assert [len(monitor.select_omitted(queues, leader, faults)) for _ in counts] == counts


def test_budgets_spent_on_junk_excuse_nothing():
    work = {UNKNOWN_BANK: PARAMETERS.block_work_max}
    assert count_rounds({UNKNOWN_BANK: 1}, rate=4, work=work) == LATE_ROUNDS_MAX


def test_only_what_this_node_sent_counts_against_the_leader():
    assert count_rounds({}, is_resent=False) is None
    assert count_rounds({}, is_resent=False, entry=OWN_ID) == LATE_ROUNDS_MAX


def test_largest_announcement_fits_a_frame_and_is_cut_to_an_honest_size():
    step = Step()
    resending.announce_backlog(repeat(bytes(32)), MEMBERS_MAX, PEER, step)
    _, *chunks = BODY_MESSAGE.decode(step.now[0].frame[1:]).bodies
    assert len(list(resending.read_backlog(b"".join(chunks), 4))) == 4 * 4_024


def test_many_banks_leave_half_of_a_resend_to_the_oldest_backlog(monkeypatch):
    monkeypatch.setattr(resending, "RESEND_TRANSACTIONS_MAX", 7)
    pool = fill_pool([BANK] * 6 + list(range(2, 10)))
    selected, _ = select_for_resend(pool.group_orderable_by_bank(14), 14)
    assert [pending.number for pending in selected] == [1, 7, 2, 8, 3, 9, 4]


def fill_pool(banks):
    pool = Mempool(OWN_ID)
    for body, bank in zip(make_checked_bodies(len(banks)), banks, strict=True):
        pool.add(PendingTransaction(body, bank, PEER, b""))
    return pool


def test_resend_reaches_a_payment_behind_junk_and_another_banks_backlog(monkeypatch):
    monkeypatch.setattr(resending, "RESEND_TRANSACTIONS_MAX", 3)
    pool = fill_pool([UNKNOWN_BANK] * 4 + [OTHER_BANK] * 4 + [BANK] * 2)
    selected, coverage = select_for_resend(pool.group_orderable_by_bank(9), 9)
    assert [pending.number for pending in selected] == [5, 9, 6]
    assert coverage == ResendCoverage(9, {OTHER_BANK: 7})


def test_junk_gets_one_place_in_a_block_and_the_room_that_banks_leave():
    pool = fill_pool([UNKNOWN_BANK] * 6 + [BANK] * 6)
    blocks = [pool.select_for_block(6, 1_000) for _ in range(2)]
    banks = [[pool.get(body.body_id).bank for body in block] for block in blocks]
    assert [block.count(UNKNOWN_BANK) for block in banks] == [1, 5]


def test_junk_is_not_awaited_until_it_belongs_to_a_bank():
    pool = fill_pool([UNKNOWN_BANK])
    assert pool.find_bank_transaction() is None
    (pending,) = pool.group_orderable_by_bank(1)[UNKNOWN_BANK]
    pool.reassign_bank(pending, BANK)
    assert pool.find_bank_transaction() is pending
    pool.remove([pending.body.body_id])
    assert pool.find_bank_transaction() is None
