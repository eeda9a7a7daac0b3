"""Tests that queues and netting survive crashes, joins and upgrades, and that planted bugs show."""

from collections import Counter

import pytest

from tallystick.contracts.queue_book import BankQueue
from tallystick.contracts.queues import admission, schedule
from tallystick.contracts.queues.netting_pass import NettingPass
from tests.sim.failures import describe_failures
from tests.sim.plan import BUSY_FROM, Engine
from tests.sim.run import run_seed

COMMON_CASES = {
    "Instruction AWAITING_COUNTERPARTY",
    "Queue: entered INSUFFICIENT_FUNDS",
    "Queue: join, repair or restore with queued payments",
    "Queue: left SETTLED",
    "Queue: restart with queued payments",
    "Restrict SETTLED",
    "SetCalendar SETTLED",
}
"""The cases that must occur in at least half of the seeds."""
CASES = {
    "Deal: both sides settled",
    "ExtendDay SETTLED",
    "Instruction AFTER_CUSTOMER_CUTOFF",
    "ManageQueue SETTLED",
    "Queue: entered AWAITING_EARLIEST_TIME",
    "Queue: gridlock resolved",
    "Queue: left UNSETTLED_AT_CLOSE",
    "Queue: settled in the last netting",
    "Queue: upgrade with queued payments",
}
"""The cases that must occur in at least one seed."""

_net = NettingPass.run_netting


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("engine", "numbers"),
    [("pbft", [5, 14]), ("raft", [5]), ("pbft", [*range(7), 18]), ("raft", range(8))],
    ids=["pbft", "raft", "pbft-long", "raft-long"],
)
def test_seeds_cover_all_cases_and_keep_invariants(engine: Engine, numbers) -> None:
    results = [run_seed(BUSY_FROM + number, engine=engine) for number in numbers]
    assert describe_failures(results, engine) == []
    seed_counts = Counter(case for result in results for case in result.outcomes)
    assert {case for case in COMMON_CASES if seed_counts[case] < len(results) / 2} == set()
    assert CASES - seed_counts.keys() == set()


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("owner", "name", "planted", "message"),
    [
        (
            NettingPass,
            "run_netting",
            lambda self, due_ms: _net(self, due_ms + 60_000),
            "earliest time",
        ),
        (BankQueue, "has_blocking_payment", lambda *_: False, "overtook an urgent or high one"),
        (admission, "find_timing_error", lambda *_: None, "accepted after its cut-off"),
        (schedule, "_select_assets_for_pass", lambda *_: [], "a payment that can end stays queued"),
    ],
    ids=["earliest times", "priorities", "cut-offs", "passes"],
)
def test_planted_queueing_bug_is_detected(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, planted: object, message: str
) -> None:
    monkeypatch.setattr(owner, name, planted)
    violations = (run_seed(BUSY_FROM + number).violation for number in range(20))
    assert message in str(next(filter(None, violations), None))
