"""Simulate the time to finality by number of validators and round-trip time, and print a Markdown
table.

The simulator runs the production node cores in virtual time, so the results are the same on every
machine. They exclude CPU time, bandwidth, jitter and the client's connection to its node.
"""

import argparse
import json
import sys
from pathlib import Path
from statistics import median, quantiles
from typing import Any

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
    for validators in options.validators:
        for round_trip_ms in options.round_trips:
            count = options.payments or max(
                PAYMENTS_MIN, PAYMENTS_PER_ROUND_TRIP_MS * round_trip_ms
            )
            times = measure_latencies_ms(options.engine, validators, round_trip_ms, count)
            results.append(
                {
                    "validators": validators,
                    "round_trip_ms": round_trip_ms,
                    "payments": count,
                    "p50_ms": round(median(times)),
                    "p95_ms": round(quantiles(times, n=20, method="inclusive")[-1]),
                }
            )
    return results


def format_markdown(results: list[dict[str, Any]], options: argparse.Namespace) -> str:
    cells = {
        (
            result["validators"],
            result["round_trip_ms"],
        ): f"{result['p50_ms']} / {result['p95_ms']} ms"
        for result in results
    }
    header = [
        "Validators",
        *(f"Round trip {round_trip_ms} ms" for round_trip_ms in options.round_trips),
    ]
    rows = [
        [
            str(validators),
            *(cells[validators, round_trip_ms] for round_trip_ms in options.round_trips),
        ]
        for validators in options.validators
    ]
    first, *rest = (f"| {' | '.join(row)} |" for row in (header, *rows))
    return "\n".join([first, "|---" * len(header) + "|", *rest])


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser("bench finality", description=__doc__)
    parser.add_argument("--engine", choices=("pbft", "raft"), default="pbft")
    parser.add_argument("--validators", type=int, nargs="+", default=[4, 7, 10, 16], metavar="N")
    parser.add_argument("--round-trips", type=int, nargs="+", default=[1, 20, 80], metavar="MS")
    parser.add_argument("--payments", type=int, help="payments per cell (default: 60 or more)")
    parser.add_argument("--json", type=Path, help="write the results to this file as JSON")
    options = parser.parse_args(words)
    if not all(1 <= count <= 32 for count in options.validators):
        parser.error("--validators must be between 1 and 32")
    if not all(0 <= round_trip_ms <= 200 for round_trip_ms in options.round_trips):
        parser.error("--round-trips must be between 0 and 200 ms")
    if options.payments is not None and not 2 <= options.payments <= 10_000:
        parser.error("--payments must be between 2 and 10,000")
    results = measure(options)
    print(f"Simulated time to finality ({options.engine}), p50 / p95:\n")
    print(format_markdown(results, options))
    if options.json:
        document = {"simulated": True, "engine": options.engine, "results": results}
        options.json.write_text(json.dumps(document, indent=1) + "\n")
    return 0
