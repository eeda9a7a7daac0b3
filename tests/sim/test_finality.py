"""In a simulated network without faults, finality takes three message delays."""

from itertools import combinations
from random import Random

import pytest

from tests.sim.finality import UniformNet, measure_latencies_ms
from tests.sim.plan import IDEAL_CONDITIONS


@pytest.mark.parametrize("round_trip_ms", [1, 20])
def test_every_node_pair_has_configured_round_trip_time(round_trip_ms: int) -> None:
    net = UniformNet(Random(1), IDEAL_CONDITIONS, round_trip_ms=round_trip_ms)
    for sender, receiver in combinations(range(7), 2):
        (arrival_ms,) = net.arrival_times(sender, receiver, 0)
        assert net.arrival_times(receiver, sender, arrival_ms) == [round_trip_ms]


def test_finality_is_deterministic_and_takes_three_message_delays() -> None:
    measured = measure_latencies_ms("pbft", 4, 80, 12)
    assert len(measured) == 12
    assert min(measured) >= 3 * 40
    assert measure_latencies_ms("pbft", 4, 80, 12) == measured
