"""Runs simulator seeds, including every seed that has ever failed.

CI runs a few seeds and every regression seed, and `./scripts/sim` runs campaigns. A failing seed is
fixed, never skipped, and is added to `tests/regressions/seeds.txt` with a description.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick.contracts.protocol_levels import LEVEL_KEY, NEWEST, decode_level
from tests.selection import mark_long_after
from tests.sim.failures import describe_failures
from tests.sim.member_change_plan import KINDS
from tests.sim.plan import (
    ACCIDENTS,
    ACCIDENTS_FROM,
    BYZANTINE_BEHAVIOURS,
    CRASH_POINTS,
    FAULTS,
    HOLDS_FROM,
    HOLES,
    LATER_CRASH_POINTS,
    LATER_FAULTS,
    LATER_FROM,
    MEMBER_CHANGES_FROM,
    PRUNING_LATE_FROM,
    QUORUM_READS_FROM,
    ROLLBACK_SEEDS,
    ROTATING_FROM,
    SET_BACK,
    SHAPES,
    UPGRADES_FROM,
    UPKEEP_FROM,
    Engine,
    build_plan,
)
from tests.sim.regression_seeds import load_regression_seeds
from tests.sim.run import Result, run_seed
from tests.sim.world import World

ROOT = Path(__file__).resolve().parent.parent.parent

CHUNK = 10
DEFAULT: list[tuple[Engine, int]] = [
    *[("pbft", first) for first in range(1, 161, CHUNK)],
    *[("pbft", first) for first in range(LATER_FROM, LATER_FROM + 30, CHUNK)],
    *[("raft", first) for first in range(1, 81, CHUNK)],
    ("pbft", QUORUM_READS_FROM),
    ("raft", QUORUM_READS_FROM),
    ("raft", ROLLBACK_SEEDS.start),
    *[("pbft", first) for first in range(MEMBER_CHANGES_FROM, MEMBER_CHANGES_FROM + 20, CHUNK)],
    *[("raft", first) for first in range(MEMBER_CHANGES_FROM, MEMBER_CHANGES_FROM + 20, CHUNK)],
    ("pbft", UPKEEP_FROM),
    ("raft", UPKEEP_FROM),
    ("pbft", ROTATING_FROM),
    ("raft", ROTATING_FROM),
    ("pbft", PRUNING_LATE_FROM),
    (
        "raft",
        PRUNING_LATE_FROM + CHUNK,
    ),  # the previous ten seeds have only three validator set changes
    ("pbft", ACCIDENTS_FROM),
    ("raft", ACCIDENTS_FROM),
    ("pbft", UPGRADES_FROM),
    ("raft", UPGRADES_FROM),
    ("pbft", HOLDS_FROM),
    ("raft", HOLDS_FROM),
]


def run_passing_seeds(engine: Engine, seeds: range) -> list[Result]:
    results = [run_seed(seed, engine=engine) for seed in seeds]
    assert describe_failures(results, engine) == []
    return results


# Seed 36 has twins. Seed 3 elects two leaders if the quorum is too small.
@pytest.mark.parametrize(("engine", "seed"), [("pbft", 36), ("raft", 1), ("raft", 3)])
def test_invariants_hold_for_sampled_seeds(engine: Engine, seed: int) -> None:
    (result,) = run_passing_seeds(engine, range(seed, seed + 1))
    assert "final" in result.answers


@pytest.mark.parametrize(("engine", "first"), mark_long_after(DEFAULT, 1))
def test_invariants_hold_in_default_seeds(engine: Engine, first: int) -> None:
    results = run_passing_seeds(engine, range(first, first + CHUNK))
    states = [state for result in results for state in result.answers]
    assert "final" in states
    assert "accepted" in states
    assert sum(result.height for result in results) > 10 * CHUNK
    if first >= MEMBER_CHANGES_FROM:  # runs with clock steps of minutes have less time for changes
        epochs_min = CHUNK // 3 if first >= ACCIDENTS_FROM else CHUNK // 2
        if sum(result.epochs for result in results) < epochs_min:
            # A change is tried only during the faults, so ten runs can have few by chance.
            results += run_passing_seeds(engine, range(first + CHUNK, first + CHUNK * 3 // 2))
        assert sum(result.epochs for result in results) >= epochs_min


@pytest.mark.parametrize(("engine", "seed", "level", "story"), load_regression_seeds())
def test_regression_seed_passes(engine: Engine, seed: int, level: int, story: str) -> None:
    assert run_seed(seed, engine=engine, level=level).violation is None, story


def test_nodes_start_at_the_newest_level_unless_the_plan_names_another() -> None:
    for plan, level in ((build_plan(1), NEWEST), (build_plan(1, level=1), 1)):
        world = World(plan)
        world.start_all()
        records = [host.core.ledger.state.record(LEVEL_KEY) for host in world.hosts]
        assert {decode_level(record).number for record in records} == {level}


def test_seed_trace_is_deterministic_across_processes() -> None:
    """Two hash seeds must give the same digest, which shows that nothing depends on set order or
    a real clock.
    """
    seeds: list[tuple[Engine, int]] = [("pbft", 23), ("pbft", LATER_FROM + 9), ("raft", 5)]
    local_digests = [run_seed(seed, engine=engine).digest for engine, seed in seeds]
    code = f"from tests.sim.run import run_seed; print(*(run_seed(s, engine=e).digest for e, s in {seeds}))"
    other_hash_seed = "0" if os.environ.get("PYTHONHASHSEED") == "4242" else "4242"
    process = subprocess.run(
        [sys.executable, "-c", code],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": other_hash_seed},
        capture_output=True,
        text=True,
        check=True,
    )
    assert process.stdout.split() == local_digests
    assert len(set(local_digests)) == len(seeds)


def test_default_seeds_cover_all_faults_and_byzantine_types() -> None:
    """A fault that is never drawn would silently go untested."""
    plans = [build_plan(seed) for seed in range(1, 201)]
    assert {plan.members for plan in plans} == {1, 4, 5, 7}
    assert {fault for plan in plans for fault in plan.faults} == set(FAULTS)
    behaviours = [behaviour for plan in plans for behaviour in plan.hostile.values()]
    assert set(behaviours) >= {"wrong-clock-ahead", "wrong-clock-behind", "wrong-link", "twins"}
    assert set(behaviours) == set(BYZANTINE_BEHAVIOURS)
    assert sum(plan.real_keys for plan in plans) == 10
    assert sum(plan.observer for plan in plans) > 30
    assert {point for plan in plans for point in plan.crash_points} == set(CRASH_POINTS)
    assert {shape for plan in plans for shape in plan.shapes} == set(SHAPES)


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_default_seeds_cover_newer_fault_types_for_each_engine(engine: Engine) -> None:
    plans = [
        build_plan(seed, seed_engine)
        for seed_engine, first in DEFAULT
        if seed_engine == engine
        for seed in range(first, first + CHUNK)
    ]
    later_plans = [plan for plan in plans if engine == "raft" or plan.seed >= LATER_FROM]
    assert {fault for plan in later_plans for fault in plan.faults} == {
        *FAULTS,
        *LATER_FAULTS,
        *ACCIDENTS,
    }
    points = {point for plan in later_plans for point in plan.crash_points}
    assert points == {*CRASH_POINTS, *LATER_CRASH_POINTS, HOLES}
    assert {change.kind for plan in plans for change in plan.changes} == set(KINDS)
    assert any(plan.real_keys for plan in plans)
    assert any("ring" in plan.shapes for plan in later_plans)
    assert any(SET_BACK in plan.hostile.values() for plan in later_plans) == (engine == "pbft")
    if engine == "raft":
        assert {plan.members for plan in plans} == {1, 3, 4, 5, 7}
        assert not any(plan.hostile for plan in plans)
    else:
        behaviours = {behaviour for plan in plans for behaviour in plan.hostile.values()}
        assert behaviours >= set(BYZANTINE_BEHAVIOURS)


def test_old_seeds_do_not_generate_newer_fault_types() -> None:
    """Existing seeds must not change, so that past failures stay reproducible."""
    for seed in range(1, 400):
        plan = build_plan(seed)
        later_faults = {*LATER_FAULTS, *LATER_CRASH_POINTS, *ACCIDENTS, HOLES}
        assert not {*plan.faults, *plan.crash_points} & later_faults
        assert plan.shapes == SHAPES
        assert SET_BACK not in plan.hostile.values()
