"""Tests that a machine rolled back in a running network learns of the rollback from its peers and
halts before it signs.
"""

from dataclasses import replace

import pytest

from tests.sim.plan import FAIR, SET_BACK, SETTING_BACK, Engine, plan_of
from tests.sim.run import Play
from tests.sim.world import World


def played(engine: Engine) -> World:
    """Run a healthy network in which validator 2's machine is occasionally rolled back. It stays
    down if its peers detect the rollback.
    """
    plan = replace(plan_of(3, engine), faults=(), weather=FAIR, chaos_ms=6_000)
    plan = (
        replace(plan, set_back=2)
        if engine == "raft"
        else replace(plan, members=4, hostile={2: SET_BACK})
    )
    play = Play(plan)
    play.chaos()
    play.calm()
    play.afterwards()
    return play.world


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_a_machine_that_is_set_back_halts_before_it_signs(engine: Engine) -> None:
    """`checkers.set_back` would raise at the machine's first new signature."""
    world = played(engine)
    assert world.set_back.binding > 0
    assert world.noted["alarm"] >= world.set_back.binding
    last = world.set_back.restores["node-2"]
    knew_better = len(last.holders) >= world.set_back.enough(0)
    assert (world.host("node-2").core is None) == knew_better, "after the last time"


def test_only_seeds_of_raft_that_nobody_had_played_set_a_machine_back() -> None:
    """Existing seeds must not change, so that past failures stay reproducible."""
    drawn = [plan_of(seed, "raft").set_back for seed in SETTING_BACK[:50]]
    assert {0, 1, 2, None} <= set(drawn)
    for seed in (*range(1, 200), 40_000, SETTING_BACK.start - 1, SETTING_BACK.stop, 3_000_000):
        assert plan_of(seed, "raft").set_back is None
    assert plan_of(SETTING_BACK.start).set_back is None
