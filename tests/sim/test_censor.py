"""Tests that a leader that censors one bank's payments is replaced, and that all admitted payments
settle (P28).

Also tests that an honest leader is never replaced for censorship in complete runs with faults.
"""

from dataclasses import dataclass, replace
from typing import Any

import pytest
from msgspec.structs import replace as changed

from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.replica import Replica
from tests.more import first_of
from tests.sim.plan import Plan, plan_of
from tests.sim.run import run_seed

CENSORED = 1
"""The bank whose payments validator 0 censors."""


@dataclass
class CensoringPool:
    """A mempool that hides one bank's transactions from the block builder."""

    pool: Mempool

    def take(self, count: int, work: int) -> list[CheckedBody]:
        hidden = self.pool._queues().get(CENSORED, [])
        self.pool.claim([each.body.body_id for each in hidden])
        return self.pool.take(count, work)

    def end_block(self, included, left_out) -> None:
        self.pool.end_block(included, left_out)


def censor_0(*parts: Any) -> Replica:
    core = Replica(*parts)
    if core.me == 0:
        core.proposing = replace(core.proposing, pool=CensoringPool(core.pool))  # type: ignore[arg-type]
    return core


def censored_plan(seed: int) -> Plan:
    """Return a plan with no other faults, in which views and payments last long enough for
    censorship to be detected.
    """
    plan = plan_of(seed)
    members = max(plan.members, 4)
    whole = plan if plan.members == members else plan_of(1)
    parameters = changed(
        whole.parameters,
        view_timeout_ms=3_000,
        view_timeout_ms_max=6_000,
        max_validity_ms=60_000,
        idle_block_ms=100,
        precision_ms=2_000,
        late_ms=10_000,
    )
    return replace(
        whole,
        seed=seed,
        hostile={0: "censor"},
        faults=(),
        parameters=parameters,
        validity_ms=(15_000, 20_000),
        chaos_ms=10_000,
    )


@pytest.mark.parametrize("seed", first_of((9_001, 9_002, 9_004, 9_006), 2))
def test_a_censored_bank_is_served_by_the_next_leader(seed: int) -> None:
    plan = censored_plan(seed)
    result = run_seed(seed, make_replica=censor_0, plan=plan, told=True)
    assert result.violation is None, result.violation
    unfair = [line for line in result.story if " unfair view=" in line]
    views = {int(line.partition("view=")[2].split()[0]) for line in unfair}
    assert {view % plan.members for view in views} == {0}, "an honest leader was called unfair"


@pytest.mark.parametrize("seed", first_of(range(9_101, 9_109), 2))
def test_honest_leaders_are_never_called_unfair(seed: int) -> None:
    result = run_seed(seed, plan=replace(plan_of(seed), hostile={}))
    assert result.violation is None, result.violation
    assert result.noted.get("unfair", 0) == 0
