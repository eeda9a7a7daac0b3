"""Tests for quorum reads and leadership transfers under faults (I9)."""

import pytest

from tests.sim.checkers import Violation
from tests.sim.checkers.chain import BalanceModel
from tests.sim.checkers.history import HistoryChecker
from tests.sim.plan import QUORUM_READS_FROM, Engine, build_plan
from tests.sim.run import Simulation


@pytest.mark.parametrize(
    ("engine", "seed"), [("pbft", QUORUM_READS_FROM + 9), ("raft", QUORUM_READS_FROM + 2)]
)
def test_quorum_reads_and_leadership_transfers_preserve_invariants(
    engine: Engine, seed: int
) -> None:
    simulation = Simulation(build_plan(seed, engine))
    simulation.run_fault_phase()
    simulation.run_recovery_phase()
    simulation.run_final_checks()
    assert simulation.world.history.confirmed > 50
    assert simulation.leadership_transfers > 3


def test_stale_quorum_read_is_detected() -> None:
    history = HistoryChecker(BalanceModel())
    history.check_quorum_read("node-0", 7, 7)
    with pytest.raises(Violation, match="after clients knew of 8"):
        history.check_quorum_read("node-0", 7, 8)


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_old_seeds_have_no_quorum_reads_or_transfers(engine: Engine) -> None:
    """Existing seeds must not change, so that past failures stay reproducible."""
    old_plans = [
        build_plan(seed, engine) for seed in (1, 2_001, 10_000, 20_003, QUORUM_READS_FROM - 1)
    ]
    assert not any(plan.quorum_read_every_ms or plan.hand_over_every_ms for plan in old_plans)
    new_plans = [
        build_plan(seed, engine) for seed in range(QUORUM_READS_FROM, QUORUM_READS_FROM + 10)
    ]
    assert all(plan.quorum_read_every_ms for plan in new_plans)
    assert {plan.hand_over_every_ms for plan in new_plans} == {0, 300, 1_000}
