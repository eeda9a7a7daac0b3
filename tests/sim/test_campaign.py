"""Tests that a failing plan can be shrunk and replayed, and that a campaign counts each seed once
and keeps only its summary.
"""

import json
import sys
from dataclasses import replace

import pytest

import sim
from tests.sim.campaign import Campaign, SeedSummary, run_and_summarize_seed, run_seeds
from tests.sim.plan import FAULTS, LATER_FAULTS, Engine, Plan, build_plan
from tests.sim.run import run_seed
from tests.sim.shrink import TRIALS_MAX, apply_change, apply_changes, replay_command, shrink


def make_full_plan() -> Plan:
    plan = replace(build_plan(2), members=7, faults=FAULTS, observer=True, hostile={5: "silent"})
    return replace(plan, weather=replace(plan.weather, loss=0.1, reorder=0.1), chaos_ms=8_000)


def test_shrinking_keeps_only_faults_needed_to_reproduce_failure() -> None:
    tried: list[Plan] = []

    def find_violation(plan: Plan) -> str | None:
        tried.append(plan)
        return "I2" if {"pause", "crash"} <= set(plan.faults) and plan.weather.loss else None

    plan = make_full_plan()
    shrunk = apply_changes(plan, shrink(plan, "I2", find_violation))
    assert set(shrunk.faults) == {"pause", "crash"}
    assert (shrunk.members, shrunk.hostile, shrunk.observer, shrunk.bad_share) == (
        4,
        {},
        False,
        0.0,
    )
    assert shrunk.chaos_ms < 1_000
    assert shrunk.weather.loss == 0.1
    assert not shrunk.weather.reorder
    assert len(tried) <= TRIALS_MAX


def test_shrinking_rejects_plan_that_violates_different_invariant() -> None:
    assert shrink(make_full_plan(), "I2", lambda _plan: "I14") == ()


def test_replay_command_includes_changes() -> None:
    plan = build_plan(4, "raft", level=8)
    changes = ("without=pause", "members=3")
    command = replay_command(plan, changes)
    assert (
        command
        == "./scripts/replay 4 --engine raft --level 8 --with without=pause --with members=3"
    )
    with pytest.raises(ValueError, match="no such change"):
        apply_change(plan, "faster")


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_minimized_fault_plan_can_be_run(engine: Engine) -> None:
    changes = ("no-hostile", "chaos=1000", "no-loss", "no-bad", "no-observer")
    plan = apply_changes(build_plan(3, engine), changes)
    result = run_seed(3, plan=plan)
    assert result.violation is None
    assert result.height > 3


def test_campaign_runs_each_seed_once_in_order() -> None:
    campaign = Campaign("raft")
    for summary in run_seeds("raft", range(30, 34), None, jobs=1):
        campaign.add(summary)
    assert (campaign.first, campaign.last, campaign.seeds) == (30, 33, 4)
    assert campaign.failures == []
    report = json.loads(campaign.format_json())
    assert report["seeds"] == 4
    assert report["events"] == sum(
        run_and_summarize_seed("raft", seed).events for seed in range(30, 34)
    )
    assert report["virtual_hours"] > 0
    assert set(campaign.faults) & {*FAULTS, *LATER_FAULTS, "loss", "reorder", "duplication"}
    assert "F21" in campaign.format_markdown()


@pytest.mark.parametrize("seeds", ["9-3", "9-", "nine"])
def test_invalid_seed_range_is_refused(seeds: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["sim", "--seeds", seeds])
    with pytest.raises(SystemExit) as exc_info:
        sim.main()
    assert exc_info.value.code == 2


def test_failure_is_reported_by_seed_and_invariant() -> None:
    campaign = Campaign("pbft")
    campaign.add(SeedSummary(7, 10, 1_000, 3, {"crash": 2}))
    campaign.add(SeedSummary(8, 10, 1_000, 3, {"crash": 1}, "I2", "two blocks"))
    assert campaign.failures == [(8, "I2")]
    assert "- 8: I2" in campaign.format_markdown()
    assert campaign.rows == ["F1"]


def test_report_counts_outcomes_and_their_seeds() -> None:
    campaign = Campaign("pbft")
    assert "Outcome" not in campaign.format_markdown()
    for seed, count in enumerate((1_000, 5)):
        campaign.add(SeedSummary(seed, 10, 1_000, 3, {}, outcomes={"Queue: left SETTLED": count}))
    assert "| Queue: left SETTLED | 1,005 | 2 |" in campaign.format_markdown()
    assert json.loads(campaign.format_json())["outcome_seeds"] == {"Queue: left SETTLED": 2}
