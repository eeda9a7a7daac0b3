"""Tests that the simulator generates ledger maintenance under faults, and that its checkers detect
violations. `test_seeds` runs the seeds themselves.
"""

from dataclasses import replace

import pytest
from msgspec.structs import replace as with_fields

from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tests.sim.checkers import Violation
from tests.sim.checkers.chain import IdUse
from tests.sim.disk import SimStore
from tests.sim.hosts import OBSERVER
from tests.sim.plan import (
    CHANGING_FROM,
    FAIR,
    LATER_FROM,
    MENDING_FROM,
    UPKEEP_FROM,
    Engine,
    Plan,
    plan_of,
)
from tests.sim.run import Play
from tests.sim.upkeep import Pace, Upkeep

ENGINES = ["pbft", "raft"]

SMALL = Pace(
    state_chunk_bytes=200,
    outlines_bytes=1,
    read_bytes_per_ms=256,
    states_max=4,
    state_idle_ms=3_000,
    patience_ms=150,
)


def plan_with(engine: Engine, upkeep: Upkeep, **changes: object) -> Plan:
    """Return a plan with four validators, an observer, a healthy network, few clients, and only
    this maintenance.
    """
    plan = replace(plan_of(UPKEEP_FROM, engine), members=4, changes=(), hostile={}, faults=())
    calm = {"chaos_ms": 5_000, "weather": FAIR, "submissions_every_ms": 150, "quorum_read_every_ms": 0, "hand_over_every_ms": 0}  # fmt: skip
    room = with_fields(plan.parameters, max_validity_ms=4_000, idle_block_ms=300, block_transactions_max=50, block_work_max=40_000)  # fmt: skip
    return replace(plan, parameters=room, upkeep=upkeep, **(calm | changes))  # type: ignore[arg-type]


def forgetful(upkeep: Upkeep) -> Plan:
    """Return a plan in which used ids are freed after five seconds and the run lasts more than
    twice as long.
    """
    plan = plan_with("pbft", upkeep, chaos_ms=12_000)
    short = with_fields(plan.parameters, max_validity_ms=2_000, window_ms=1_000)
    return replace(plan, parameters=short, validity_ms=(200, 2_000))


def played(plan: Plan) -> Play:
    play = Play(plan)
    assert plan.upkeep is not None
    with plan.upkeep.pace.kept():
        play.chaos()
        play.calm()
        play.afterwards()
    return play


# -- generated plans -------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
def test_new_seeds_look_after_ledgers_at_every_pace(engine: Engine) -> None:
    plans = [plan_of(seed, engine) for seed in range(UPKEEP_FROM, UPKEEP_FROM + 40)]
    upkeeps = [plan.upkeep for plan in plans if plan.upkeep is not None]
    assert len(upkeeps) == 40
    assert {len(upkeep.wipes_ms) for upkeep in upkeeps} == {1, 2, 3}
    assert any(upkeep.forgets_ms for upkeep in upkeeps)
    assert any(plan.upkeep.rots_ms and not plan.changes for plan in plans if plan.upkeep)
    assert {upkeep.prunes_every_ms for upkeep in upkeeps} == {0, 200, 800}
    assert {upkeep.pace.states_max for upkeep in upkeeps} == {1, 2, 4}
    assert all(plan.observer for plan in plans)
    liars = [plan for plan in plans if "liar-in-catch-up" in plan.hostile.values()]
    assert bool(liars) == (engine == "pbft")


@pytest.mark.parametrize("engine", ENGINES)
def test_old_seeds_look_after_no_ledger(engine: Engine) -> None:
    """Existing seeds must not change, so that past failures stay reproducible."""
    for seed in (1, LATER_FROM, 40_000, CHANGING_FROM, 3_000_000, UPKEEP_FROM - 1):
        assert plan_of(seed, engine).upkeep is None
    for seed in (UPKEEP_FROM, 5_000_000, 8_000_000, MENDING_FROM - 1):
        upkeep = plan_of(seed, engine).upkeep
        assert upkeep is not None
        assert not upkeep.rots_together_ms + upkeep.puts_back_ms


@pytest.mark.parametrize("engine", ENGINES)
def test_the_newest_seeds_damage_several_disks_also_while_members_change(engine: Engine) -> None:
    plans = [plan_of(seed, engine) for seed in range(MENDING_FROM, MENDING_FROM + 40)]
    both = [(plan, plan.upkeep) for plan in plans if plan.upkeep is not None]
    assert any(upkeep.rots_together_ms and plan.changes for plan, upkeep in both)
    assert any(upkeep.rots_together_ms and not plan.changes for plan, upkeep in both)
    assert all(bool(upkeep.puts_back_ms) == bool(upkeep.prunes_every_ms) for _, upkeep in both)
    assert any(upkeep.puts_back_ms for _, upkeep in both)


# -- runs ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
def test_an_observer_joins_twice_and_a_member_that_has_signed_never(engine: Engine) -> None:
    play = played(plan_with(engine, Upkeep(SMALL, (1_500, 3_000), (2_000,))))
    struck = play.nemesis.struck
    assert struck["upkeep: disk lost"] == 2
    assert struck["upkeep: joined"] >= 2
    assert struck["upkeep: join refused"] == 1
    (observer,) = play.world.by_node[OBSERVER]
    assert observer.core is not None
    assert observer.core.ledger.blocks.whole_from > 1


def test_who_prunes_while_it_runs_goes_on_with_the_others() -> None:
    play = played(forgetful(Upkeep(SMALL, (), (), prunes_every_ms=100)))
    assert play.nemesis.struck["upkeep: pruned"] > 1
    ledgers = [host.core.ledger for host in play.world.honest if host.core is not None]
    assert [ledger.first > 1 for ledger in ledgers] == [True, False, False, False, True]


@pytest.mark.parametrize("engine", ENGINES)
def test_a_damaged_disk_is_mended_from_the_others_and_its_node_votes_on(engine: Engine) -> None:
    play = played(plan_with(engine, Upkeep(SMALL, (), (), rots_ms=(2_000, 3_500))))
    assert play.nemesis.struck["upkeep: repaired"] == 2


@pytest.mark.parametrize("engine", ENGINES)
def test_several_disks_are_damaged_at_once_and_whoever_is_sound_mends_them_all(engine: Engine) -> None:  # fmt: skip
    play = played(plan_with(engine, Upkeep(SMALL, (), (), rots_together_ms=(1_500, 2_500, 3_500))))
    struck = play.nemesis.struck
    assert any(f"upkeep: {count} disks at once" in struck for count in (2, 3, 4))
    assert struck["upkeep: repaired"] >= 3


def test_what_was_pruned_comes_back_from_the_archive() -> None:
    upkeep = Upkeep(SMALL, (), (), prunes_every_ms=100, puts_back_ms=(11_900,))
    play = played(forgetful(upkeep))
    assert play.nemesis.struck["upkeep: put back"] == 1


def test_a_liar_is_named_and_the_observer_joins() -> None:
    plan = plan_with("pbft", Upkeep(SMALL, (1_000, 2_000, 3_000, 4_000), ()))
    play = played(replace(plan, hostile={0: "liar-in-catch-up"}))
    assert play.world.noted["source dropped"] > 0
    assert play.nemesis.struck["upkeep: joined"] >= 4


# -- checkers detect violations --------------------------------------------------------------------


@pytest.fixture(scope="module")
def joined() -> Play:
    return played(plan_with("pbft", Upkeep(SMALL, (2_500,), ())))


def test_a_ledger_that_forgot_an_id_is_seen_before_its_node_starts(joined: Play) -> None:
    world = joined.world
    (observer,) = world.by_node[OBSERVER]
    rows = observer.disk.store.snapshot()
    world.chain.installed("sound", Ledger(world.genesis, SimStore(rows)))
    taken = max(key for key in rows if key[:1] == schema.TAKEN)
    without = {key: value for key, value in rows.items() if key != taken}
    with pytest.raises(Violation, match=r"I8.*forgot who took an id"):
        world.chain.installed("torn", Ledger(world.genesis, SimStore(without)))
    link = schema.at_height(schema.LINK, 2)
    with pytest.raises(Violation, match=r"I2.*another block at 2"):
        world.chain.installed("other", Ledger(world.genesis, SimStore({**rows, link: bytes(32)})))


def test_an_id_that_is_reused_later_still_belongs_to_its_first_use_in_an_older_ledger(
    joined: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, model = joined.world, joined.world.chain.model
    (observer,) = world.by_node[OBSERVER]
    rows = observer.disk.store.snapshot()
    row = max(key for key in rows if key[:1] == schema.TAKEN)
    ledger, (first,) = Ledger(world.genesis, SimStore(rows)), model.id_uses[row[1:]]
    second = IdUse(bytes(32), ledger.height + 1, first.time_ms + model.reserved_ms + 1)
    monkeypatch.setitem(model.id_uses, row[1:], [first, second])
    world.chain.installed("behind", ledger)
    without = {key: value for key, value in rows.items() if key != row}
    with pytest.raises(Violation, match=r"I8.*forgot who took an id"):
        world.chain.installed("forgetful", Ledger(world.genesis, SimStore(without)))
