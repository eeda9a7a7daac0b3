"""Tests that a leader that censors one bank's payments is replaced, and that all admitted payments
settle (P28).
"""

from dataclasses import replace
from typing import Any

import pytest
from msgspec.structs import replace as changed

from tallystick.node.core.replica import Replica
from tests.selection import mark_long_after
from tests.sim.censoring_pool import CensoringPool
from tests.sim.plan import Plan, build_plan
from tests.sim.run import run_seed


def make_censoring_replica(*args: Any) -> Replica:
    core = Replica(*args)
    if core.node_id == 0:
        core.block_builder = replace(core.block_builder, pool=CensoringPool(core.pool))  # type: ignore[arg-type]
    return core


def censored_plan(seed: int) -> Plan:
    """Return a plan with no other faults, in which views and payments last long enough for
    censorship to be detected.
    """
    plan = build_plan(seed)
    members = max(plan.members, 4)
    base_plan = plan if plan.members == members else build_plan(1)
    parameters = changed(
        base_plan.parameters,
        view_timeout_ms=3_000,
        view_timeout_ms_max=6_000,
        max_validity_ms=60_000,
        idle_block_ms=100,
        precision_ms=2_000,
        late_ms=10_000,
    )
    return replace(
        base_plan,
        seed=seed,
        hostile={0: "censor"},
        faults=(),
        parameters=parameters,
        validity_ms=(15_000, 20_000),
        chaos_ms=10_000,
    )


@pytest.mark.parametrize("seed", mark_long_after((9_001, 9_002, 9_004, 9_006), 1))
def test_censored_bank_is_served_by_next_leader(seed: int) -> None:
    plan = censored_plan(seed)
    result = run_seed(seed, make_replica=make_censoring_replica, plan=plan, record_trace=True)
    assert result.violation is None, result.violation
    assert any("leader=0 cause=delay" in line for line in result.trace_lines)
