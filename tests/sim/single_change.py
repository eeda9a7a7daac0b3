"""Plans and runs a simulation with one validator set change and no other faults."""

from dataclasses import replace

from msgspec.structs import replace as with_fields

from tests.sim.plan import (
    IDEAL_CONDITIONS,
    MEMBER_CHANGES_FROM,
    Engine,
    Plan,
    build_plan,
)
from tests.sim.run import Simulation


def plan_with_change(engine: Engine, kind: str, **changes: object) -> Plan:
    """Return a plan with a healthy network, spare block capacity, and one early change of this kind
    with these fields.
    """
    for seed in range(MEMBER_CHANGES_FROM, MEMBER_CHANGES_FROM + 500):
        plan = build_plan(seed, engine)
        if plan.changes and plan.changes[0].kind == kind and not plan.observer:
            break
    change_fields = {"at_ms": 400, "around": (), "cut_before": False, "lost": False} | changes
    change = replace(plan.changes[0], **change_fields)  # type: ignore[arg-type]
    parameters = with_fields(plan.parameters, block_transactions_max=50, block_work_max=40_000)
    return replace(
        plan,
        hostile={},
        faults=(),
        weather=IDEAL_CONDITIONS,
        parameters=parameters,
        changes=(change,),
        chaos_ms=6_000,
    )


def run_plan(plan: Plan) -> Simulation:
    simulation = Simulation(plan)
    simulation.run_fault_phase()
    simulation.run_recovery_phase()
    simulation.run_final_checks()
    return simulation
