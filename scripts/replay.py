"""Replay one simulator seed, and print its plan, its event log and any violated invariant.

The same seed gives byte-identical output on every machine and in every process.
"""

import argparse
import sys
from dataclasses import fields
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from tallystick.contracts.protocol_levels import LEVELS, NEWEST
from tests.sim.plan import build_plan
from tests.sim.run import run_seed
from tests.sim.shrink import apply_changes


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int)
    parser.add_argument("--engine", choices=("pbft", "raft"), default="pbft")
    parser.add_argument(
        "--level",
        type=int,
        choices=LEVELS,
        default=NEWEST,
        help="the protocol level under test (default: the newest)",
    )
    parser.add_argument(
        "--with",
        dest="changes",
        action="append",
        default=[],
        metavar="CHANGE",
        help="reduce the plan: members=N, chaos=MS, without=FAULT, no-hostile, ...; may be repeated",
    )
    parser.add_argument(
        "--last",
        type=int,
        default=80,
        metavar="N",
        help="print the last N log lines, or 0 for all (default: 80)",
    )
    parser.add_argument("--node", help="print only the lines of this host, such as node-2")
    options = parser.parse_args()

    try:
        plan = build_plan(options.seed, options.engine, options.level)
        plan = apply_changes(plan, tuple(options.changes))
    except ValueError as error:
        parser.error(str(error))
    for field in fields(plan):
        print(f"{field.name:22} {getattr(plan, field.name)}")
    result = run_seed(options.seed, record_trace=True, plan=plan)
    log_lines = [
        line for line in result.trace_lines if options.node is None or f" {options.node} " in line
    ]
    print(*(log_lines[-options.last :] if options.last else log_lines), sep="\n")
    print(f"answers: {dict(sorted(result.answers.items()))}")
    print(f"{result.events} events, height {result.height}, trace {result.digest}")
    if result.violation is None:
        print("every invariant held")
        return 0
    print(f"{result.cause}{result.violation}")
    return 1


if __name__ == "__main__":
    sys.exit(main())
