"""Tests that validators refuse to vote for blocks above the genesis limits, and that the next
leader takes over.

The faulty leader executes its blocks itself, and they are valid except for their size, so only a
size check can reject them. `checkers.chain` checks the size of every final block in every seed.
"""

from tests.sim.plan import OVERFILLER, OVERFILLING_FROM, UPKEEP_FROM, plan_of
from tests.sim.run import run_seed

LEADS = OVERFILLING_FROM + 4
"""A seed in which validator 1 proposes up to 32 transactions where 8 are allowed, and four times
the allowed execution cost.
"""


def test_blocks_above_the_bounds_are_refused_by_name_and_their_leader_is_replaced() -> None:
    plan = plan_of(LEADS)
    (overfiller,) = plan.hostile
    result = run_seed(LEADS, told=True)
    assert result.violation is None, result.violation
    told = [line.split(maxsplit=3)[1:] for line in result.story]
    refused = [who for who, what, *_ in told if what == "invalid-block"]
    assert len(refused) > 5
    assert f"node-{overfiller}" not in refused
    reasons = {rest[0].rpartition("=")[2] for _, what, *rest in told if what == "invalid-block"}
    assert reasons == {"BLOCK_TOO_LARGE"}
    assert result.noted["bad-proposal"] > 0, "more transactions than a block can name"
    assert result.noted["new-view"] > plan.members
    assert result.height > 50


def test_half_of_the_new_seeds_have_one_and_no_old_seed_has() -> None:
    """Existing seeds must not change, so that past failures stay reproducible."""
    new = [plan_of(seed) for seed in range(OVERFILLING_FROM, OVERFILLING_FROM + 40)]
    assert 10 < sum(OVERFILLER in plan.hostile.values() for plan in new) < 30
    assert all(len(plan.hostile) <= plan.faults_max for plan in new)
    for seed in (*range(1, 200), UPKEEP_FROM, OVERFILLING_FROM - 1):
        assert OVERFILLER not in plan_of(seed).hostile.values()
    assert not any(plan_of(seed, "raft").hostile for seed in range(OVERFILLING_FROM, OVERFILLING_FROM + 40))  # fmt: skip
