"""Tests that queues and netting survive crashes, joins and upgrades, and that planted bugs show."""

from collections import Counter
from collections.abc import Sequence

import pytest

from tallystick.contracts.queues.netting_pass import NettingPass
from tests.sim.plan import QUEUEING_FROM, Engine
from tests.sim.run import run_seed
from tests.sim.test_seeds import broken

CASES = {
    "Instruction AWAITING_EARLIEST_TIME",
    "Instruction ends SETTLED",
    "Instruction ends UNSETTLED_AT_CLOSE",
    "ManageQueue SETTLED",
    "SetCalendar SETTLED",
}
RICH = 9, 2
"""The offsets of PBFT seeds that cover every case together."""


@pytest.mark.parametrize(
    ("engine", "numbers"),
    [
        pytest.param("pbft", RICH, marks=pytest.mark.slow),
        pytest.param("pbft", range(8), marks=pytest.mark.campaign),
        pytest.param("raft", range(8), marks=pytest.mark.campaign),
    ],
)
def test_every_case_happens_and_every_invariant_holds(
    engine: Engine, numbers: Sequence[int]
) -> None:
    results = [run_seed(QUEUEING_FROM + number, engine=engine) for number in numbers]
    assert broken(results, engine) == []
    assert not CASES - sum((Counter(each.outcomes) for each in results), Counter[str]()).keys()


@pytest.mark.campaign
def test_a_pass_that_ignores_the_earliest_time_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    net = NettingPass.net
    monkeypatch.setattr(NettingPass, "net", lambda self, due_ms: net(self, due_ms + 60_000))
    violation = run_seed(QUEUEING_FROM + RICH[0], engine="pbft").violation
    assert violation is not None
    assert "before its earliest time" in str(violation)
