"""Tests that a network reaches level 7 under faults while payments are pending."""

import pytest

from tests.selection import mark_long_after
from tests.sim.failures import describe_failures
from tests.sim.plan import STRICT_FROM
from tests.sim.run import run_seed

UPGRADE_CASES = {
    "Upgrade to 7 with A_PERSON_DECIDES",
    "Upgrade to 7 with AWAITING_COUNTERPARTY",
    "Upgrade to 7 with INSUFFICIENT_FUNDS",
    "ReplaceSeed SETTLED",
}


@pytest.mark.parametrize(
    ("engine", "numbers"),
    mark_long_after([("pbft", [5]), ("pbft", range(6)), ("raft", range(6))], 1),
)
def test_upgrade_with_holds_deals_and_queues_keeps_every_invariant(engine, numbers):
    results = [run_seed(STRICT_FROM + number, engine=engine) for number in numbers]
    assert describe_failures(results, engine) == []
    assert not UPGRADE_CASES.difference(*(result.outcomes for result in results))
