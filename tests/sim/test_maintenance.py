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
from tests.sim.maintenance_plan import MaintenancePlan, TransferTuning
from tests.sim.plan import (
    IDEAL_CONDITIONS,
    LATER_FROM,
    MEMBER_CHANGES_FROM,
    REPAIRS_FROM,
    UPKEEP_FROM,
    Engine,
    Plan,
    build_plan,
)
from tests.sim.run import Simulation

ENGINES = ["pbft", "raft"]

SMALL_TUNING = TransferTuning(
    state_chunk_bytes=200,
    outlines_bytes=1,
    read_bytes_per_ms=256,
    states_max=4,
    state_idle_ms=3_000,
    peer_timeout_ms=150,
)


def plan_with(engine: Engine, upkeep: MaintenancePlan, **changes: object) -> Plan:
    """Return a plan with four validators, an observer, a healthy network, few clients, and only
    this maintenance.
    """
    plan = replace(build_plan(UPKEEP_FROM, engine), members=4, changes=(), hostile={}, faults=())
    defaults = {
        "chaos_ms": 5_000,
        "weather": IDEAL_CONDITIONS,
        "submissions_every_ms": 150,
        "quorum_read_every_ms": 0,
        "hand_over_every_ms": 0,
    }
    parameters = with_fields(
        plan.parameters,
        max_validity_ms=4_000,
        idle_block_ms=300,
        block_transactions_max=50,
        block_work_max=40_000,
    )
    return replace(plan, parameters=parameters, upkeep=upkeep, **(defaults | changes))  # type: ignore[arg-type]


def build_short_retention_plan(upkeep: MaintenancePlan) -> Plan:
    """Return a plan in which used ids are freed after five seconds and the run lasts more than
    twice as long.
    """
    plan = plan_with("pbft", upkeep, chaos_ms=12_000)
    parameters = with_fields(plan.parameters, max_validity_ms=2_000, window_ms=1_000)
    return replace(plan, parameters=parameters, validity_ms=(200, 2_000))


def run_simulation(plan: Plan) -> Simulation:
    simulation = Simulation(plan)
    assert plan.upkeep is not None
    with plan.upkeep.tuning.patch_constants():
        simulation.run_fault_phase()
        simulation.run_recovery_phase()
        simulation.run_final_checks()
    return simulation


# -- generated plans -------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
def test_new_seeds_cover_all_maintenance_settings(engine: Engine) -> None:
    plans = [build_plan(seed, engine) for seed in range(UPKEEP_FROM, UPKEEP_FROM + 40)]
    upkeeps = [plan.upkeep for plan in plans if plan.upkeep is not None]
    assert len(upkeeps) == 40
    assert {len(upkeep.wipes_ms) for upkeep in upkeeps} == {1, 2, 3}
    assert any(upkeep.ledger_losses_ms for upkeep in upkeeps)
    assert any(plan.upkeep.corruptions_ms and not plan.changes for plan in plans if plan.upkeep)
    assert {upkeep.prunes_every_ms for upkeep in upkeeps} == {0, 200, 800}
    assert {upkeep.tuning.states_max for upkeep in upkeeps} == {1, 2, 4}
    assert all(plan.observer for plan in plans)
    byzantine_plans = [plan for plan in plans if "liar-in-catch-up" in plan.hostile.values()]
    assert bool(byzantine_plans) == (engine == "pbft")


@pytest.mark.parametrize("engine", ENGINES)
def test_old_seeds_do_not_generate_newer_maintenance_operations(engine: Engine) -> None:
    """Existing seeds must not change, so that past failures stay reproducible."""
    for seed in (1, LATER_FROM, 40_000, MEMBER_CHANGES_FROM, 3_000_000, UPKEEP_FROM - 1):
        assert build_plan(seed, engine).upkeep is None
    for seed in (UPKEEP_FROM, 5_000_000, 8_000_000, REPAIRS_FROM - 1):
        upkeep = build_plan(seed, engine).upkeep
        assert upkeep is not None
        assert not upkeep.joint_corruptions_ms + upkeep.archive_restores_ms


@pytest.mark.parametrize("engine", ENGINES)
def test_newest_seeds_corrupt_several_disks_during_validator_changes(engine: Engine) -> None:
    plans = [build_plan(seed, engine) for seed in range(REPAIRS_FROM, REPAIRS_FROM + 40)]
    pairs = [(plan, plan.upkeep) for plan in plans if plan.upkeep is not None]
    assert any(upkeep.joint_corruptions_ms and plan.changes for plan, upkeep in pairs)
    assert any(upkeep.joint_corruptions_ms and not plan.changes for plan, upkeep in pairs)
    assert all(
        bool(upkeep.archive_restores_ms) == bool(upkeep.prunes_every_ms) for _, upkeep in pairs
    )
    assert any(upkeep.archive_restores_ms for _, upkeep in pairs)


# -- runs ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
def test_observer_rejoins_but_validator_that_signed_cannot(engine: Engine) -> None:
    simulation = run_simulation(
        plan_with(engine, MaintenancePlan(SMALL_TUNING, (1_500, 3_000), (2_000,)))
    )
    fault_counts = simulation.nemesis.fault_counts
    assert fault_counts["upkeep: disk lost"] == 2
    assert fault_counts["upkeep: joined"] >= 2
    assert fault_counts["upkeep: join refused"] == 1
    (observer,) = simulation.world.by_node[OBSERVER]
    assert observer.core is not None
    assert observer.core.ledger.blocks.complete_from_height > 1


def test_online_pruning_keeps_nodes_in_sync() -> None:
    simulation = run_simulation(
        build_short_retention_plan(MaintenancePlan(SMALL_TUNING, (), (), prunes_every_ms=100))
    )
    assert simulation.nemesis.fault_counts["upkeep: pruned"] > 1
    ledgers = [host.core.ledger for host in simulation.world.honest_hosts if host.core is not None]
    assert [ledger.first > 1 for ledger in ledgers] == [True, False, False, False, True]


@pytest.mark.parametrize("engine", ENGINES)
def test_corrupt_disk_is_repaired_from_peers(engine: Engine) -> None:
    simulation = run_simulation(
        plan_with(engine, MaintenancePlan(SMALL_TUNING, (), (), corruptions_ms=(2_000, 3_500)))
    )
    assert simulation.nemesis.fault_counts["upkeep: repaired"] == 2


@pytest.mark.parametrize("engine", ENGINES)
def test_several_corrupt_disks_are_repaired_at_once(engine: Engine) -> None:
    simulation = run_simulation(
        plan_with(
            engine,
            MaintenancePlan(SMALL_TUNING, (), (), joint_corruptions_ms=(1_500, 2_500, 3_500)),
        )
    )
    fault_counts = simulation.nemesis.fault_counts
    assert any(f"upkeep: {count} disks corrupted together" in fault_counts for count in (2, 3, 4))
    assert fault_counts["upkeep: repaired"] >= 3


def test_pruned_data_is_restored_from_archive() -> None:
    upkeep = MaintenancePlan(
        SMALL_TUNING, (), (), prunes_every_ms=100, archive_restores_ms=(11_900,)
    )
    simulation = run_simulation(build_short_retention_plan(upkeep))
    assert simulation.nemesis.fault_counts["upkeep: put back"] == 1


def test_observer_drops_byzantine_source_and_joins() -> None:
    plan = plan_with("pbft", MaintenancePlan(SMALL_TUNING, (1_000, 2_000, 3_000, 4_000), ()))
    simulation = run_simulation(replace(plan, hostile={0: "liar-in-catch-up"}))
    assert simulation.world.trace_counts["source dropped"] > 0
    assert simulation.nemesis.fault_counts["upkeep: joined"] >= 4


# -- checkers detect violations --------------------------------------------------------------------


@pytest.fixture(scope="module")
def joined_simulation() -> Simulation:
    return run_simulation(plan_with("pbft", MaintenancePlan(SMALL_TUNING, (2_500,), ())))


def test_installed_ledger_with_missing_id_is_detected(joined_simulation: Simulation) -> None:
    world = joined_simulation.world
    (observer,) = world.by_node[OBSERVER]
    rows = observer.disk.store.snapshot()
    world.chain.on_ledger_installed("sound", Ledger(world.genesis, SimStore(rows)))
    id_row = max(key for key in rows if key[:1] == schema.TAKEN)
    incomplete_rows = {key: value for key, value in rows.items() if key != id_row}
    with pytest.raises(Violation, match=r"I8.*forgot who took an id"):
        world.chain.on_ledger_installed("torn", Ledger(world.genesis, SimStore(incomplete_rows)))
    store = SimStore(rows)
    ledger = Ledger(world.genesis, store)
    store.write([{schema.height_key(schema.LINK, 2): bytes(32)}])
    with pytest.raises(Violation, match=r"I2.*another block at 2"):
        world.chain.on_ledger_installed("other", ledger)


def test_older_ledger_must_keep_first_use_of_reused_id(
    joined_simulation: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, model = joined_simulation.world, joined_simulation.world.chain.model
    (observer,) = world.by_node[OBSERVER]
    rows = observer.disk.store.snapshot()
    row = max(key for key in rows if key[:1] == schema.TAKEN)
    ledger, (first,) = Ledger(world.genesis, SimStore(rows)), model.id_uses[row[1:]]
    second = IdUse(bytes(32), ledger.height + 1, first.time_ms + model.reserved_ms + 1)
    monkeypatch.setitem(model.id_uses, row[1:], [first, second])
    world.chain.on_ledger_installed("behind", ledger)
    incomplete_rows = {key: value for key, value in rows.items() if key != row}
    with pytest.raises(Violation, match=r"I8.*forgot who took an id"):
        world.chain.on_ledger_installed(
            "forgetful", Ledger(world.genesis, SimStore(incomplete_rows))
        )
