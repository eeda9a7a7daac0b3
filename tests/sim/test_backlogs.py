"""Long backlogs neither depose an honest leader nor give a malicious one an excuse."""

from dataclasses import replace
from unittest.mock import patch

import pytest
from msgspec.structs import replace as with_fields

from tallystick.consensus.pbft.rejoin import RejoinTimer
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.transactions import Instruction, Leg
from tallystick.node.core.events import Wait
from tallystick.node.core.proposals.waiting_time import ROUND_LOAD
from tests.selection import mark_long_after
from tests.sim.held_payments import build_initial_state, patch_protocol_level
from tests.sim.latency import WARM_UP_MS
from tests.sim.latency_plan import (
    SCALE,
    LatencyPlan,
    Strategy,
    compute_half_load_interval_ms,
    slow_down_machines,
)
from tests.sim.plan import BACKLOGS_FROM, build_latency_plan
from tests.sim.run import Simulation, run_seed
from tests.sim.strategists import Strategist

BUDGET = 40_000 // SCALE
LARGE_ACCOUNTS = [bytes([number]) * 20 for number in range(1, 13)]
HALF_LOAD_MS = compute_half_load_interval_ms(100, SCALE)
DEMAND = Strategy(flood="valid", demand="view change")


def build_state(genesis):
    """Add accounts with 64 balances each, which are costly to load."""
    state = build_initial_state(NEWEST, genesis)
    root = next(iter(state.accounts.values()))
    balances = tuple((f"A{number:02}", 0) for number in range(64))
    for serial, account in enumerate(LARGE_ACCOUNTS, 100):
        state.accounts[account] = with_fields(root, serial=serial, balances=balances)
    return state


def make_costly_instruction(strategist, bank=0):
    clients, payer = strategist.clients, strategist.clients.payers[bank]
    legs = tuple(Leg(payer.account, account, "EUR", 1) for account in LARGE_ACCOUNTS)
    return clients.purse.sign(Instruction(**clients.common_fields(payer), legs=legs), payer.key)


def select_two_per_bank(strategist, _transactions_max, _work_max):
    pool = strategist.core.pool
    queues = sorted(pool._build_bank_queues().items(), reverse=True)
    selected = [pending.body for _, queue in queues for pending in queue[:2]]
    pool.mark_proposed([body.body_id for body in selected])
    return selected


def run_plan(latency, block_size=2_000 // SCALE, **options):
    plan = build_latency_plan(latency, **options)
    limits = {"block_work_max": BUDGET, "block_transactions_max": block_size}
    with patch_protocol_level(build_state, NEWEST):
        simulation = Simulation(replace(plan, parameters=with_fields(plan.parameters, **limits)))
        simulation.run_fault_phase()
    return simulation.latency.report


def flood_once(monkeypatch, banks, count):
    """Give every validator `count` instructions of each bank, which each cost a whole budget."""

    def flood(strategist, _height):
        raws = [make_costly_instruction(strategist, bank) for bank in banks * count]
        strategist.forward(raws, strategist.world.nodes)

    monkeypatch.setattr(Strategist, "_flood", flood)


@pytest.mark.parametrize(("malicious", "views"), [(3, 0), (0, 1)], ids=["follower", "leader"])
def test_costly_bank_does_not_delay_other_banks(monkeypatch, malicious, views):
    monkeypatch.setattr(Strategist, "_make_flood_transaction", make_costly_instruction)
    monkeypatch.setattr(Strategist, "select_for_block", select_two_per_bank)
    flood = {"flood_percent": 25, "flood_to": "all", "flood_every_ms": 1_000}
    latency = LatencyPlan(HALF_LOAD_MS, SCALE, replace(DEMAND, pace_ms=450, **flood))
    assert run_plan(latency, malicious=(malicious,), load_ms=18_000).views == views


def test_several_costly_banks_do_not_delay_another(monkeypatch):
    flood_once(monkeypatch, [0, 1, 2], 50)
    latency = LatencyPlan(20, 1, DEMAND, bank_count=4, first_payer=3, is_overloaded=True)
    report = run_plan(latency, malicious=(3,), load_ms=9_000)
    assert report.views == 0
    assert report.wait_ms_max < 5_000


def test_leader_that_buries_a_payment_among_many_busy_banks_is_replaced():
    strategy = Strategy(pace_ms=160, buried_count=1, fills_blocks=True)
    latency = LatencyPlan(18, 1, strategy, bank_count=9)
    assert run_plan(latency, block_size=8, malicious=(0,), delay_ms=20, load_ms=25_000).views == 1


def test_slow_machines_keep_their_leader_under_saturation():
    latency = LatencyPlan(25, execution_ms=230, is_overloaded=True)
    report = run_plan(latency, block_size=2, delay_ms=2, load_ms=5_000)
    assert report.wait_ms_max > 15_000
    assert report.views == 0


@pytest.mark.parametrize("verification_ms", mark_long_after([1_000, 600], 1))
def test_machines_that_are_busy_with_signatures_keep_their_leader(verification_ms):
    latency = LatencyPlan(20, SCALE, verification_ms=verification_ms, is_overloaded=True)
    report = run_plan(latency, delay_ms=2, load_ms=18_000)
    assert report.wait_ms_max > 3_000
    assert report.views == 0


@pytest.mark.parametrize("pace_ms", mark_long_after([450, 200, 900], 1))
def test_slow_followers_replace_a_leader_that_buries_a_payment(pace_ms):
    strategy = Strategy(pace_ms=pace_ms, buried_count=1, fills_blocks=True)
    latency = slow_down_machines(LatencyPlan(HALF_LOAD_MS, SCALE, strategy), 100)
    assert run_plan(latency, malicious=(0,), load_ms=25_000).views == 1


@pytest.mark.parametrize("members", mark_long_after([4, 7], 1))
def test_leader_cannot_delay_each_part_of_a_batch_in_turn(members):
    """One validator accepts a full batch of bank 1, after the leader's decoys. The leader orders
    all else at once, and of these only what another follower is about to replace it for.
    """
    buried, final_ms, select = set(), [], Strategist.select_for_block

    def flood(strategist, _height):
        world, clients = strategist.world, strategist.clients
        decoys = [strategist._make_flood_transaction() for _ in range(3_000 // SCALE)]
        strategist.forward(decoys, [node for node in world.nodes if node != strategist.node])
        buried.update(decoys)
        if strategist.node == 0:
            world.submit(world.hosts[0], tuple(decoys), Wait.FINAL, lambda _: None)
            payer = clients.payers[1]
            drafts = [clients.draft_transfer(payer, amount_minor=1) for _ in range(1_200 // SCALE)]
            batch = tuple(clients.purse.sign(draft, payer.key) for draft in drafts)
            buried.update(batch)
            host = world.honest_hosts[-1]
            world.submit(host, batch, Wait.FINAL, lambda _: final_ms.append(world.now_ms))

    def select_late(strategist, *limits):
        pool, released = strategist.core.pool, set()
        for host in strategist.world.honest_hosts[:-1]:
            monitor = host.core.leader_monitor.waiting_times
            for pending in map(host.core.pool.get, host.core.pool):
                is_urgent = monitor._debts[pending.bank] >= 3 * ROUND_LOAD
                if is_urgent and pending.number in monitor._sent_rounds:
                    released.add(pending.body.raw)
        buried.difference_update(released)
        held = {key: each for key, each in pool._proposable.items() if each.body.raw in buried}
        pool.mark_proposed(held)
        selected = select(strategist, *limits)
        pool._proposable = held | pool._proposable
        return selected

    strategy = Strategy(flood="valid", victims=(), fills_blocks=True)
    latency = LatencyPlan(5, SCALE, strategy, entry_count=2, first_payer=0)
    malicious = (0, 3)[: members // 3]
    with (
        patch.multiple(Strategist, _flood=flood, select_for_block=select_late),
        patch.object(RejoinTimer, "record_report", lambda *_: False),
    ):
        run_plan(latency, members=members, malicious=malicious, delay_ms=20, load_ms=25_000)
    assert 5_000 < final_ms[0] - WARM_UP_MS <= 20_000


def test_long_hidden_backlog_does_not_depose_the_leader():
    """The followers hold only the last transaction of the backlog, and other banks keep paying."""

    def flood(strategist, _height):
        raws = [strategist._make_flood_transaction() for _ in range(120)]
        strategist.forward(raws, [0])
        strategist.forward(raws[-1:], [1, 2])

    latency = LatencyPlan(50, 1, DEMAND, bank_count=8, execution_ms=180, is_overloaded=True)
    with patch.object(Strategist, "_flood", flood):
        assert run_plan(latency, block_size=6, malicious=(3,), delay_ms=2).views == 0


def test_costly_load_does_not_depose_a_leader_of_the_previous_release(monkeypatch):
    flood_once(monkeypatch, [0], 100)
    latency = LatencyPlan(15, 1, DEMAND, is_overloaded=True, previous_release=(0, 1))
    report = run_plan(latency, malicious=(3,), load_ms=9_000)
    assert report.wait_ms_max > 12_000
    assert report.views == 0


def test_last_leader_of_the_previous_release_stays_while_it_starves_no_bank(monkeypatch):
    flood_once(monkeypatch, [0, 1, 2], 40)
    latency = LatencyPlan(500, 1, DEMAND, is_overloaded=True, previous_release=(0,))
    report = run_plan(latency, malicious=(3,), load_ms=6_000)
    assert report.wait_ms_max > 12_000
    assert report.views == 0


@pytest.mark.parametrize("seed", mark_long_after(range(BACKLOGS_FROM, BACKLOGS_FROM + 10), 1))
def test_bounds_hold_with_drawn_backlogs(seed):
    result = run_seed(seed)
    assert result.violation is None, result.violation
