"""A leader's mempool shares blocks by metered work, and a follower judges the result."""

from collections import Counter
from functools import cache
from itertools import cycle

import pytest

from tallystick.network.wire.genesis import Parameters
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool, PendingTransaction
from tallystick.node.core.mempool.resending import ResendCoverage
from tallystick.node.core.proposals.censorship_detection import CensorshipDetector
from tallystick.node.core.proposals.waiting_time import RoundTiming, WaitingTimeMonitor
from tests.sim.previous_release import TurnTakingPool
from tests.unit.node.core.proposals.checked_bodies import make_checked_bodies

SIZE, BUDGET, PLAIN, ROUNDS = 100, 2_000, 14, 12
PARAMETERS = Parameters(block_transactions_max=SIZE, block_work_max=BUDGET)
make_bodies = cache(make_checked_bodies)


def run_rounds(costs_by_bank, rate=3, wrap=lambda pool: pool, stretch=100):
    """Return each block's work by bank, and whether the follower reported the leader. Every bank
    has an endless backlog, whose costs repeat the given pattern.
    """
    costs = {bank: cycle(pattern) for bank, pattern in costs_by_bank.items()}
    bodies = make_bodies(SIZE * len(costs))
    banks = {body.body_id: bank for body, bank in zip(bodies, cycle(costs))}
    leader, follower = (Mempool(node, lambda body: banks[body.body_id]) for node in (0, 1))

    def submit(mempool, bodies):
        mempool.add(*(PendingTransaction(body, banks[body.body_id], 2, b"") for body in bodies))

    submit(leader, bodies)
    submit(follower, bodies)
    monitor, blocks, is_reported = WaitingTimeMonitor(follower, PARAMETERS), [], False
    builder, detector = wrap(leader), CensorshipDetector.from_parameters(follower, PARAMETERS)
    for _ in range(ROUNDS):
        detector.record_resend(ResendCoverage(len(bodies)))
        queues = follower.group_orderable_by_bank(len(bodies))
        timing = RoundTiming(stretch_percent=stretch)
        is_reported |= (
            monitor.start_round(queues, ResendCoverage(len(bodies)), (), timing) is not None
        )
        for _ in range(rate):
            selected, work = builder.select_for_block(SIZE, BUDGET), []
            blocks.append(Counter())
            for body in selected:
                if sum(work) < BUDGET:
                    work.append(next(costs[banks[body.body_id]]))
                    blocks[-1][banks[body.body_id]] += work[-1]
            included = selected[: len(work)]
            builder.requeue_left_out(included, selected[len(work) :], work)
            monitor.on_block_final(included, work)
            served = detector.find_served_banks(included, sum(work)) or set(costs)
            is_reported |= detector.count_unfair_block(served) is not None
            leader.remove([body.body_id for body in included])
            submit(leader, included)
    return blocks, is_reported


def with_plain_banks(count, *patterns):
    return dict(enumerate([*patterns, *[[PLAIN]] * count]))


@pytest.mark.parametrize("bank_count", [1, 9])
@pytest.mark.parametrize(
    "pattern",
    [[100], [BUDGET // 2], [3 * BUDGET], [PLAIN, BUDGET], [BUDGET] * 3 + [PLAIN] * 12],
)
def test_costly_bank_leaves_half_of_the_blocks_and_does_not_depose_the_leader(pattern, bank_count):
    blocks, is_reported = run_rounds(with_plain_banks(bank_count, pattern))
    assert not is_reported
    assert not run_rounds(with_plain_banks(bank_count, pattern), stretch=200)[1]
    totals = sum(blocks, Counter())
    for bank in range(1, bank_count + 1):
        assert totals[bank] / PLAIN >= 0.45 * len(blocks) * SIZE / bank_count
    assert all(any(0 in block for block in blocks[start : start + 13]) for start in range(24))


def test_banks_with_steady_costs_get_equal_work_and_junk_gets_little():
    blocks, is_reported = run_rounds({0: [25], 1: [60], 2: [300], UNKNOWN_BANK: [PLAIN]})
    totals = sum(blocks, Counter())
    assert 0 < totals.pop(UNKNOWN_BANK) <= PLAIN * len(blocks)
    assert max(totals.values()) < 1.1 * min(totals.values())
    assert not is_reported


@pytest.mark.parametrize("count", [2, 5, 20])
@pytest.mark.parametrize("pattern", [[BUDGET // 4], [BUDGET], [PLAIN, BUDGET]])
@pytest.mark.parametrize("stretch", [100, 200])
def test_several_costly_banks_do_not_depose_the_leader(pattern, count, stretch):
    assert not run_rounds(with_plain_banks(3, *[pattern] * count), stretch=stretch)[1]


def test_leader_that_shares_costly_blocks_by_count_is_reported():
    assert run_rounds(with_plain_banks(2, [BUDGET // 2]), rate=4, wrap=TurnTakingPool)[1]
