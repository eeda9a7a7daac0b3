"""The simulated finality benchmark models the stated network and is repeatable."""

from itertools import combinations
from random import Random

import pytest

from benches import finality
from tests.sim.finality import UniformNet, latencies_ms
from tests.sim.plan import FAIR


@pytest.mark.parametrize("round_trip_ms", [1, 20])
def test_every_pair_of_nodes_has_the_stated_round_trip(round_trip_ms: int) -> None:
    net = UniformNet(Random(1), FAIR, round_trip_ms=round_trip_ms)
    for one, other in combinations(range(7), 2):
        (there_ms,) = net.arrivals(one, other, 0)
        assert net.arrivals(other, one, there_ms) == [round_trip_ms]


def test_finality_takes_at_least_three_message_delays_and_is_repeatable() -> None:
    measured = latencies_ms("pbft", 4, 80, 12)
    assert len(measured) == 12
    assert min(measured) >= 3 * 40
    assert latencies_ms("pbft", 4, 80, 12) == measured


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_the_benchmark_prints_a_markdown_table(
    engine: str, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["--engine", engine, "--validators", "4", "--round-trips", "20", "--payments", "5"]
    assert finality.main(words) == 0
    *_, head, _, row = capsys.readouterr().out.splitlines()
    assert head == "| Validators | Round trip 20 ms |"
    assert row.startswith("| 4 | ")
