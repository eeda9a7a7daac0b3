"""Run the simulator: whole networks in virtual time, with faults, clients and invariant checks (see
tests/sim).

`--seeds A-B` runs a range of seeds, and `--minutes N` runs as many as fit, each once and in order.
For each failing seed, it prints the violated invariant, the command that replays it, and the
smallest plan found that violates the same invariant. The exit code is 1 if any seed failed.

`--json FILE` and `--summary FILE.md` write a report with the seeds, events, virtual hours, faults,
transaction outcomes, failures, commit and date.

`--search STEPS` instead varies each seed's malicious strategy, and prints the one with the longest
wait. Seeds 800000 to 899999 have such strategies.
"""

import argparse
import sys
import time
from collections.abc import Iterable
from itertools import count
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from tests.sim.campaign import Campaign, run_seeds, shrink_failing_seed
from tests.sim.latency_search import search_worst_strategy
from tests.sim.plan import build_plan
from tests.sim.separated import SEPARATED_FROM
from tests.sim.shrink import replay_command

CAMPAIGN_FROM = SEPARATED_FROM + 1_000
"""The first seed of a campaign. Seeds from here on differ from those of the tests and include every
kind of fault.
"""


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--engine", choices=("pbft", "raft"), default="pbft")
    parser.add_argument("--seeds", metavar="A-B", help="the range of seeds to run, inclusive")
    parser.add_argument("--minutes", type=float, help="run as many seeds as fit in this time")
    parser.add_argument("--from", dest="first", type=int, default=CAMPAIGN_FROM, metavar="A")
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--summary", type=Path, metavar="FILE.md")
    parser.add_argument("--jobs", type=int, default=1, help="number of processes (default: 1)")
    parser.add_argument(
        "--no-shrink", action="store_true", help="list failing seeds without minimizing them"
    )
    parser.add_argument("--search", type=int, metavar="STEPS", help="search for the longest wait")
    options = parser.parse_args()
    seeds, deadline = _parse_seed_range(parser, options)
    if options.search is not None:
        if options.seeds is None or options.engine != "pbft":
            parser.error("--search needs --seeds, and works only with PBFT")
        return _search_strategies(seeds, options.search)

    campaign = Campaign(options.engine)
    start_s = time.monotonic()
    for result in run_seeds(options.engine, seeds, deadline, options.jobs):
        campaign.add(result)
        if result.invariant is not None:
            command = replay_command(build_plan(result.seed, options.engine))
            print(
                f"seed {result.seed}: {result.invariant}: {result.sentence}\n  {command}",
                flush=True,
            )
        elif campaign.seeds % 50 == 0:
            failure_count = len(campaign.failures)
            print(
                f"{campaign.seeds} seeds, {campaign.events} events, {failure_count} failures",
                flush=True,
            )
    campaign.elapsed_s = time.monotonic() - start_s
    print(
        f"{campaign.seeds} seeds, {campaign.events} events in {campaign.elapsed_s:.0f} s"
        f" ({campaign.events / max(campaign.elapsed_s, 0.001):,.0f} events/s):"
        f" {len(campaign.failures)} failures",
        flush=True,
    )
    if options.json is not None:
        options.json.write_text(campaign.format_json())
    if options.summary is not None:
        options.summary.write_text(campaign.format_markdown())
    if not options.no_shrink:
        for seed, invariant in campaign.failures[:3]:
            print(
                f"smallest plan that violates {invariant}: "
                f"{shrink_failing_seed(options.engine, seed, invariant)}"
            )
    return 1 if campaign.failures else 0


def _search_strategies(seeds: Iterable[int], steps: int) -> int:
    """Print each seed's worst strategy. Return 1 if one breaks a bound, or no seed has one."""
    plans = [plan for plan in map(build_plan, seeds) if plan.latency and plan.latency.strategy]
    if not plans:
        print("None of these seeds has a strategy. Use seeds from 800000 to 899999.")
    has_failed = not plans
    for plan in plans:
        strategy, result = search_worst_strategy(plan, steps)
        print(f"seed {plan.seed}: {result.violation or result.latency}\n  {strategy}", flush=True)
        has_failed |= result.violation is not None
    return int(has_failed)


def _parse_seed_range(
    parser: argparse.ArgumentParser, options: argparse.Namespace
) -> tuple[Iterable[int], float | None]:
    """Return the seeds to run, and the monotonic time after which no new seed is started."""
    deadline = time.monotonic() + 60 * options.minutes if options.minutes is not None else None
    if options.seeds is None:
        if deadline is None:
            parser.error("specify --seeds A-B or --minutes N")
        return count(options.first), deadline
    first, dash, last = options.seeds.partition("-")
    try:
        seeds = range(int(first), int(last if dash else first) + 1)
    except ValueError:
        seeds = range(0)
    if not seeds:  # an empty run must not count as a success
        parser.error("--seeds must be a range with the smaller number first, such as 1-200")
    return seeds, deadline


if __name__ == "__main__":
    sys.exit(main())
