"""Tests that disaster recovery withstands each attack in `disaster_scenarios`."""

from collections.abc import Callable

import pytest

from tallystick.common.errors import OperationalError
from tallystick.node.maintenance.disaster.report import Report
from tests.sim import disaster_scenarios as scenarios
from tests.sim.checkers import Violation
from tests.sim.disaster import Disaster, build_disaster_plan
from tests.sim.plan import Engine

Scenario = Callable[[Engine, int, int], Disaster]

ENGINES: tuple[Engine, ...] = ("pbft", "raft")
SIZES = (4, 6, 7)
SCENARIOS: tuple[Scenario, ...] = (
    scenarios.lose_hidden_block,
    scenarios.return_lost_machines,
    scenarios.hide_certificate,
    scenarios.lose_closing_block,
    scenarios.lose_next_epoch,
    scenarios.shrink_to_lost_keys,
    scenarios.replay_plan,
    scenarios.recover_twice,
    scenarios.apply_different_plans,
    scenarios.recover_both_halves,
    scenarios.take_over,
    scenarios.strike_at_random,
)
EVERY_SIZE_IN_CI = (scenarios.lose_hidden_block, scenarios.take_over)
"""In `take_over`, only some sizes let the party have f+1 validators."""


def list_sizes(scenario: Scenario, engine: Engine) -> tuple[int, ...]:
    """Return the network sizes to which a scenario applies."""
    if scenario is scenarios.hide_certificate and engine == "raft":
        return ()  # Raft tolerates no lies
    if scenario is scenarios.shrink_to_lost_keys and engine == "pbft":
        return SIZES[1:]  # a PBFT network cannot shrink below four validators
    return SIZES


CASES = [
    pytest.param(
        scenario,
        engine,
        validators,
        id=f"{scenario.__name__}-{engine}-{validators}",
        marks=[pytest.mark.long] if index and scenario not in EVERY_SIZE_IN_CI else [],
    )
    for scenario in SCENARIOS
    for engine in ENGINES
    for index, validators in enumerate(list_sizes(scenario, engine))
]
"""Every scenario with every size. Most of the larger networks rotate."""


@pytest.mark.parametrize(("scenario", "engine", "validators"), CASES)
def test_recovery_withstands_attack(scenario: Scenario, engine: Engine, validators: int) -> None:
    world = scenario(engine, validators, 1).world
    assert world.history.answered, "no client received a receipt"
    assert world.history.confirmed, "no quorum read completed"


@pytest.mark.parametrize(
    ("engine", "validators", "seed"),
    [
        pytest.param(
            engine,
            size,
            seed,
            marks=[pytest.mark.long] if size > 4 or seed > 2 else [],
        )
        for engine in ENGINES
        for size in SIZES
        for seed in range(1, 5)
    ],
)
def test_recovery_withstands_a_lie_in_each_field_of_a_report(
    engine: Engine, validators: int, seed: int
) -> None:
    falsified_fields = scenarios.falsify_reports(engine, validators, seed).falsified_fields
    assert falsified_fields >= {f"Report.{name}" for name in Report.__struct_fields__}
    assert falsified_fields >= {"BlockData.ids", "CertVote.signature", "MemberEntry.vote_key"}


@pytest.mark.long(after=1)
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("seed", range(2, 14))
def test_recovery_withstands_random_faults(engine: Engine, seed: int) -> None:
    world = scenarios.strike_at_random(engine, SIZES[seed % len(SIZES)], seed).world
    assert any(generation == 1 for _, generation in world.generations.machines)


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("validators", SIZES)
def test_plan_is_refused_if_a_whole_quorum_is_lost(engine: Engine, validators: int) -> None:
    disaster = Disaster(build_disaster_plan(engine, validators, 1))
    survivors, _ = disaster.choose_survivors(validators - disaster.plan.quorum)
    with pytest.raises(OperationalError, match="too few reports"):
        disaster.build_plan([disaster.freeze(host) for host in survivors])


def test_one_false_report_forks_ledger_at_minimum_report_count() -> None:
    """This is the documented limit of recovery, and it shows that the checkers notice a fork."""
    with pytest.raises(Violation, match="I2"):
        scenarios.hide_certificate("pbft", 4, 1, margin=0)


def test_disaster_seed_is_deterministic() -> None:
    first, second = (scenarios.lose_hidden_block("pbft", 4, 2).world for _ in range(2))
    assert first.trace.digest() == second.trace.digest()
