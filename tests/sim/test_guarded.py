"""Tests that the rules of levels 8 to 10 hold under faults, and that planted bugs show."""

import pytest

from tallystick.contracts import block_end, restrictions, validator_keys
from tallystick.contracts.aml.profile import Profile
from tests.sim.failures import describe_failures
from tests.sim.plan import GUARDED_FROM, Engine
from tests.sim.run import run_seed
from tests.sim.separated import SEPARATED_FROM

COMMON_CASES = {
    "Upgrade to 8 with paused payments",
    "Level 8: paused payment from level 7 ended",
    "Level 8: paused payment expired",
    "Level 8: possible match cleared",
    "Level 8: hold released by a late result",
    "Level 8: hold above the 24-hour limit",
}
CASES = {
    *COMMON_CASES,
    "Level 8: paused queued payment ended",
    "Level 8: payer could not stop its authorization",
    "Level 8: attester blocked a payment on its bank's own account",
    "Level 8: reviewer lifted a block",
    "Level 8: one key cancelled",
    "Level 8: removed dual approval still applied",
    "Level 8: new reviewer was not a second person",
    "Level 8: removal followed a move",
}
LONG = pytest.mark.long, pytest.mark.timeout(1_800)


@pytest.mark.parametrize(
    ("engine", "numbers", "cases"),
    [
        pytest.param("pbft", [3, 9], COMMON_CASES, id="pbft"),
        pytest.param("raft", [5, 18], COMMON_CASES, id="raft"),
        pytest.param("pbft", [*range(24), 26, 40], CASES, marks=LONG, id="pbft-long"),
        pytest.param("raft", [*range(24), 42], CASES, marks=LONG, id="raft-long"),
    ],
)
def test_level_8_keeps_every_invariant(engine: Engine, numbers: range, cases: set[str]) -> None:
    results = [run_seed(GUARDED_FROM + number, engine=engine) for number in numbers]
    assert describe_failures(results, engine) == []
    assert not cases.difference(*(result.outcomes for result in results))


@pytest.mark.parametrize(
    ("engine", "numbers"),
    [("pbft", [0]), *(pytest.param(engine, range(12), marks=LONG) for engine in ("pbft", "raft"))],
)
def test_level_9_keeps_every_invariant(engine: Engine, numbers: range) -> None:
    results = [run_seed(SEPARATED_FROM + number, engine=engine, level=9) for number in numbers]
    assert describe_failures(results, engine) == []
    cases = {case for result in results for case in result.outcomes if case.startswith("Level 9")}
    assert len(cases) >= min(3, len(numbers))


@pytest.mark.parametrize(
    ("engine", "numbers"),
    [
        ("raft", [4]),
        pytest.param("pbft", range(5, 11), marks=LONG),
        pytest.param("raft", range(6), marks=LONG),
    ],
)
def test_level_10_keeps_every_invariant(engine: Engine, numbers: range) -> None:
    results = [run_seed(SEPARATED_FROM + number, engine=engine, level=10) for number in numbers]
    assert describe_failures(results, engine) == []
    cases = {case for result in results for case in result.outcomes}
    assert {"Level 10: separate blocks", "Level 10: plain freeze"} <= cases


def ignore(*_: object) -> None:
    pass


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("planted", "number", "message"),
    [
        ((block_end, "block_returned_funds", ignore), 17, "freed the funds of a paused payment"),
        ((Profile, "count_towards_daily_limit", ignore), 5, "passed the 24-hour limit"),
        ((validator_keys, "follow_moves", lambda *args: args[2]), 42, "defeated the removal"),
        (
            (restrictions, "approve_change", lambda *_, **__: None),
            SEPARATED_FROM - GUARDED_FROM,
            "one person undid",
        ),
    ],
    ids=["unblocked", "uncounted", "escaped", "alone"],
)
def test_checker_detects_planted_bug(
    monkeypatch: pytest.MonkeyPatch, planted: tuple[object, str, object], number: int, message: str
) -> None:
    monkeypatch.setattr(*planted)
    assert message in str(run_seed(GUARDED_FROM + number, engine="raft", level=9).violation)
