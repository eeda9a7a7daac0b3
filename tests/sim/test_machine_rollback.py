"""Tests that a machine rolled back in a running network learns of the rollback from its peers and
halts before it signs.
"""

from dataclasses import replace

import pytest

from tests.sim.plan import IDEAL_CONDITIONS, ROLLBACK_SEEDS, SET_BACK, Engine, build_plan
from tests.sim.run import Simulation
from tests.sim.world import World


def run_with_rollbacks(engine: Engine) -> World:
    """Run a healthy network in which validator 2's machine is occasionally rolled back. It stays
    down if its peers detect the rollback.
    """
    plan = replace(build_plan(3, engine), faults=(), weather=IDEAL_CONDITIONS, chaos_ms=6_000)
    plan = (
        replace(plan, set_back=2)
        if engine == "raft"
        else replace(plan, members=4, hostile={2: SET_BACK})
    )
    simulation = Simulation(plan)
    simulation.run_fault_phase()
    simulation.run_recovery_phase()
    simulation.run_final_checks()
    return simulation.world


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_rolled_back_machine_halts_before_signing(engine: Engine) -> None:
    """`checkers.set_back` would raise at the machine's first new signature."""
    world = run_with_rollbacks(engine)
    assert world.set_back.binding_count > 0
    assert world.trace_counts["alarm"] >= world.set_back.binding_count
    last_restore = world.set_back.restores["node-2"]
    peers_detected = len(last_restore.holders) >= world.set_back.min_holders(0)
    assert (world.get_host("node-2").core is None) == peers_detected, "after the last time"


def test_only_dedicated_raft_seeds_simulate_machine_rollback() -> None:
    """Existing seeds must not change, so that past failures stay reproducible."""
    rolled_back_nodes = [build_plan(seed, "raft").set_back for seed in ROLLBACK_SEEDS[:50]]
    assert {0, 1, 2, None} <= set(rolled_back_nodes)
    for seed in (*range(1, 200), 40_000, ROLLBACK_SEEDS.start - 1, ROLLBACK_SEEDS.stop, 3_000_000):
        assert build_plan(seed, "raft").set_back is None
    assert build_plan(ROLLBACK_SEEDS.start).set_back is None
