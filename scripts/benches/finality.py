"""Simulate the time to finality by number of validators and round-trip time, and print a Markdown
table.

The simulator runs the production node cores in virtual time, so the results are the same on every
machine. They exclude CPU time, bandwidth, jitter and the client's connection to its node.
"""

import argparse
import sys
from itertools import islice, product
from pathlib import Path
from statistics import median, quantiles
from typing import Any

from benches.runner import BenchParser, Result, write_json

ROOT = Path(__file__).resolve().parents[2]

PAYMENTS_MIN = 60
PAYMENTS_PER_ROUND_TRIP_MS = 4
"""A longer round trip puts more payments in each block, so it needs more of them to span as many
blocks. At 100 payments per second, this is 40 round trips.
"""


def measure(options: argparse.Namespace) -> list[dict[str, Any]]:
    """Return one result for each number of validators and each round-trip time."""
    if str(ROOT) not in sys.path:
        sys.path.insert(0, str(ROOT))  # The simulator is part of the tests.
    from tests.sim.finality import measure_latencies_ms

    results = []
    for validators, round_trip_ms in product(options.validators, options.round_trips):
        count = options.payments or max(PAYMENTS_MIN, PAYMENTS_PER_ROUND_TRIP_MS * round_trip_ms)
        times = measure_latencies_ms(options.engine, validators, round_trip_ms, count)
        p95_ms = round(quantiles(times, n=20, method="inclusive")[-1])
        cell = {"validators": validators, "round_trip_ms": round_trip_ms, "payments": count}
        results.append(cell | {"p50_ms": round(median(times)), "p95_ms": p95_ms})
    return results


def format_markdown(results: list[Result], options: argparse.Namespace) -> str:
    cells = ("{p50_ms} / {p95_ms} ms".format_map(result) for result in results)
    header = ["Validators", *(f"Round trip {time_ms} ms" for time_ms in options.round_trips)]
    rows = [[str(count), *islice(cells, len(options.round_trips))] for count in options.validators]
    first, *rest = (f"| {' | '.join(row)} |" for row in (header, *rows))
    return "\n".join([first, "|---" * len(header) + "|", *rest])


def main(words: list[str]) -> int:
    parser = BenchParser("finality", __doc__)
    parser.add_argument("--engine", choices=("pbft", "raft"), default="pbft")
    parser.add_number("--validators", [4, 7, 10, 16], "numbers of validators", 1, 32)
    parser.add_number("--round-trips", [1, 20, 80], "round-trip times in ms", 0, 200)
    parser.add_number("--payments", 0, "payments per cell; by default 60 or more", 2, 10_000)
    options = parser.parse_args(words)
    results = measure(options)
    print(f"Simulated time to finality ({options.engine}), p50 / p95:\n")
    print(format_markdown(results, options))
    write_json(options, {"simulated": True, "engine": options.engine, "results": results})
    return 0
