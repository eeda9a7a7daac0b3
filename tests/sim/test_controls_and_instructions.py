"""Tests that controls and instructions survive faults, and that the checkers find planted bugs."""

from collections import Counter
from collections.abc import Sequence

import pytest

from tallystick.contracts import clearance, state_machine
from tallystick.contracts.aml import profile
from tests.sim.failures import describe_failures
from tests.sim.plan import SETTLING_FROM, Engine
from tests.sim.run import run_seed

CASES = {
    "Instruction SETTLED",
    "Instruction AWAITING_CAPTURE",
    "Instruction AWAITING_COUNTERPARTY",
    "Instruction DECLINED",
    "Instruction ends SETTLED",
    "ChangePolicy SETTLED",
    "LinkCustomer SETTLED",
    "Restrict SETTLED",
    "Redeem SETTLED",
    "Transfer ID_TAKEN",
}


@pytest.mark.parametrize(
    ("engine", "numbers"),
    [
        ("pbft", (6,)),
        ("raft", (8, 10)),
        pytest.param("pbft", range(8), marks=pytest.mark.long),
        pytest.param("raft", range(8, 16), marks=pytest.mark.long),
    ],
)
def test_seeds_cover_all_cases_and_keep_invariants(engine: Engine, numbers: Sequence[int]) -> None:
    results = [run_seed(SETTLING_FROM + number, engine=engine) for number in numbers]
    assert describe_failures(results, engine) == []
    assert not CASES - sum((Counter(result.outcomes) for result in results), Counter[str]()).keys()


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("module", "name", "planted", "number", "message"),
    [
        (clearance, "STOPS_DEBITS", 0, 20, "a frozen account paid"),
        (profile.Profile, "observe", lambda *_: 0, 27, "a payment was accepted beyond a limit"),
    ],
    ids=["a freeze is ignored", "a total is ignored"],
)
def test_planted_control_bug_is_detected(
    monkeypatch, module, name, planted, number, message
) -> None:
    monkeypatch.setattr(module, name, planted)
    assert str(run_seed(SETTLING_FROM + number, engine="raft").violation) == f"I10: {message}"


def test_reuse_of_pending_id_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_machine, "read_pending_record", lambda *_: None)
    violation = run_seed(SETTLING_FROM + 4, engine="raft").violation
    assert str(violation).startswith("I8: the id of a pending instruction was used again")
