"""Tests that validators refuse to vote for blocks above the genesis limits, and that the next
leader takes over.

The faulty leader executes its blocks itself, and they are valid except for their size, so only a
size check can reject them. `checkers.chain` checks the size of every final block in every seed.
"""

from tests.sim.plan import OVERFILLER, OVERFILLING_FROM, UPKEEP_FROM, build_plan
from tests.sim.run import run_seed

OVERFILLING_SEED = OVERFILLING_FROM + 4
"""A seed in which validator 1 proposes up to 32 transactions where 8 are allowed, and four times
the allowed execution cost.
"""


def test_oversized_blocks_are_rejected_and_leader_replaced() -> None:
    plan = build_plan(OVERFILLING_SEED)
    (overfiller,) = plan.hostile
    result = run_seed(OVERFILLING_SEED, record_trace=True)
    assert result.violation is None, result.violation
    trace_rows = [line.split(maxsplit=3)[1:] for line in result.trace_lines]
    rejecting_nodes = [node_name for node_name, event, *_ in trace_rows if event == "invalid-block"]
    assert len(rejecting_nodes) > 5
    assert f"node-{overfiller}" not in rejecting_nodes
    reasons = {
        details[0].rpartition("=")[2]
        for _, event, *details in trace_rows
        if event == "invalid-block"
    }
    assert reasons == {"BLOCK_TOO_LARGE"}
    assert result.event_counts["bad-proposal"] > 0, "more transactions than a block can name"
    assert result.event_counts["new-view"] > plan.members
    assert result.height > 50


def test_oversized_block_fault_appears_only_in_new_pbft_seeds() -> None:
    """Existing seeds must not change, so that past failures stay reproducible."""
    new_plans = [build_plan(seed) for seed in range(OVERFILLING_FROM, OVERFILLING_FROM + 40)]
    assert 10 < sum(OVERFILLER in plan.hostile.values() for plan in new_plans) < 30
    assert all(len(plan.hostile) <= plan.faults_max for plan in new_plans)
    for seed in (*range(1, 200), UPKEEP_FROM, OVERFILLING_FROM - 1):
        assert OVERFILLER not in build_plan(seed).hostile.values()
    assert not any(
        build_plan(seed, "raft").hostile for seed in range(OVERFILLING_FROM, OVERFILLING_FROM + 40)
    )
