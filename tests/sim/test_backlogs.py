"""Backlogs and attacks on leader terms keep no payment waiting beyond the bound.

`LatencyDriver` checks the bound, and that no screened instant payment expires.
"""

from dataclasses import replace

import pytest

from tests.selection import mark_long_after
from tests.sim.latency_plan import SCALE, LatencyPlan, Strategy, build_half_load
from tests.sim.plan import BACKLOGS_FROM, TERMS_FROM, build_latency_plan
from tests.sim.run import run_seed

USURPER = Strategy(
    pace_ms=450,
    hold_ms=9_000,
    votes=False,
    complains_to="all",
    flood="valid",
    flood_to="one follower",
    flood_every_ms=200,
)
"""Forces leader changes until it leads, and then orders nothing of its victims."""


def run_plan(latency, load_ms=9_000, **options):
    plan = build_latency_plan(latency, load_ms=load_ms, **options)
    result = run_seed(plan.seed, plan=plan)
    assert result.violation is None, result.violation
    return result.latency


@pytest.mark.long(after=1)
@pytest.mark.parametrize(("members", "malicious"), [(4, (1,)), (7, (1, 2))])
def test_leaders_that_stall_and_starve_their_successors_stay_within_the_bound(members, malicious):
    strategy = replace(USURPER, starved_count=2, starves_successor=True)
    report = run_plan(build_half_load(strategy), members=members, malicious=malicious)
    assert report.wait_ms_max > 2_000 * len(malicious)
    assert report.instant_count


def test_leader_that_stays_under_the_limit_lets_no_instant_payment_expire():
    latency = replace(build_half_load(Strategy(hold_ms=550)), payment_every_ms=300)
    report = run_plan(latency, malicious=(0,), delay_ms=30)
    assert (report.views, report.expired_count) == (0, 0)
    assert report.wait_ms_max > 700


def test_reversed_chains_of_blocks_do_not_lengthen_the_term():
    strategy = replace(USURPER, chain_length=12, flood_to="all", flood_percent=150)
    assert run_plan(build_half_load(strategy), malicious=(0,)).views


@pytest.mark.parametrize(
    "flood", mark_long_after(["undeclared work", "declared work", "payments"], 1)
)
def test_customers_that_fill_their_banks_quota_delay_no_admitted_payment(flood):
    strategy = replace(USURPER, customer_flood=flood, customer_count=8)
    assert run_plan(build_half_load(strategy), malicious=(1,)).views > 1


def test_leader_that_buries_a_payment_among_many_busy_banks_is_replaced():
    strategy = Strategy(pace_ms=160, buried_count=1, fills_blocks=True)
    latency = LatencyPlan(18, SCALE, strategy, bank_count=9)
    assert run_plan(latency, malicious=(0,), delay_ms=20).views == 1


@pytest.mark.parametrize("execution_ms", [400, 3_000])
def test_saturated_machines_change_leaders_and_keep_settling(execution_ms):
    latency = LatencyPlan(10, SCALE, execution_ms=execution_ms, is_overloaded=True)
    report = run_plan(latency, delay_ms=2)
    assert report.views
    assert report.pause_ms_max < 10 * execution_ms


@pytest.mark.parametrize("offset", mark_long_after(range(10), 1))
@pytest.mark.parametrize("first_seed", [BACKLOGS_FROM, TERMS_FROM + 6])
def test_bounds_hold_with_drawn_backlogs(first_seed, offset):
    result = run_seed(first_seed + offset)
    assert result.violation is None, result.violation
