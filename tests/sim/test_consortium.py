"""Tests that banks join, are suspended and leave under faults, and that planted bugs show."""

import pytest

from tallystick.contracts import banks
from tallystick.contracts.aml import controls
from tests.sim.consortium import ConsortiumWorkload
from tests.sim.failures import describe_failures
from tests.sim.plan import CONSORTIUM_FROM, Engine
from tests.sim.run import run_seed

COMMON_CASES = {"Bank: ADMIT", "Bank: SUSPEND", "Bank: suspended with payments queued"}
"""The cases that occur in about half of the seeds."""
CASES = {
    *COMMON_CASES,
    "Bank: REINSTATE",
    "Bank: COMPLETE_LEAVING",
    "Bank: admitted bank paid",
    "ChangeBank BANK_HOLDS_FUNDS",
}


@pytest.mark.parametrize("engine", ["pbft", "raft"])
@pytest.mark.parametrize(
    ("seed_count", "cases"),
    [
        pytest.param(2, COMMON_CASES, id="short"),
        pytest.param(
            24,
            CASES,
            marks=[pytest.mark.long, pytest.mark.timeout(1_800)],
            id="long",
        ),
    ],
)
def test_bank_changes_keep_every_invariant(
    engine: Engine, seed_count: int, cases: set[str]
) -> None:
    results = [run_seed(CONSORTIUM_FROM + number, engine=engine) for number in range(seed_count)]
    assert describe_failures(results, engine) == []
    assert not cases.difference(*(result.outcomes for result in results))


def find_first_violation(numbers: range, engine: Engine = "pbft") -> str:
    violations = (run_seed(CONSORTIUM_FROM + number, engine=engine).violation for number in numbers)
    return str(next(filter(None, violations), None))


def test_checker_detects_ignored_suspension(monkeypatch: pytest.MonkeyPatch) -> None:
    decode_flags = controls.decode_bank_flags
    monkeypatch.setattr(
        controls,
        "decode_bank_flags",
        lambda value: {bank: flags for bank, flags in decode_flags(value).items() if flags != 1},
    )
    assert "a suspended bank" in find_first_violation(range(8))


def test_checker_detects_departure_with_funds(monkeypatch: pytest.MonkeyPatch) -> None:
    # Few runs of the full workload get as far as a departure.
    names = ("admit_bank", "pay_with_admitted_bank", "start_leaving", "complete_leaving")
    moves = tuple((7, getattr(ConsortiumWorkload, name), 10) for name in names)
    monkeypatch.setattr(ConsortiumWorkload, "moves", (*moves, (1, lambda _: [], 1)))
    monkeypatch.setattr(banks, "_has_funds", lambda *_: False)
    assert "a bank that has left holds funds" in find_first_violation(range(24, 48), "raft")
