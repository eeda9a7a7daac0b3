"""Runs many simulator seeds, sequentially or in several processes, and reports the results.

Each seed runs exactly once, in order; none is retried or skipped. Only a few numbers are kept per
seed, so a campaign can be arbitrarily long.
"""

import json
import subprocess
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import islice
from multiprocessing import get_context
from pathlib import Path

from tests.sim.plan import IDEAL_CONDITIONS, Engine, build_plan
from tests.sim.run import Result, run_seed
from tests.sim.shrink import apply_changes, replay_command, shrink

ROOT = Path(__file__).resolve().parent.parent.parent

PREFETCH_SEEDS = 8
"""The number of seeds queued for the workers in addition to those that are running."""

SEEDS_PER_PROCESS = 500
"""A worker is restarted after this many seeds, so that memory retained by libraries does not
accumulate.
"""

FAULT_ROWS = {
    "crash": "F1",
    "blackout": "F2",
    "crash: torn batch": "F3",
    "crash: torn guard": "F3",
    "read-error": "F4",
    "write-error": "F4",
    "full-disk": "F5",
    "slow-disk": "F7",
    "loss": "F8",
    "duplication": "F9",
    "reorder": "F10",
    "hostile: garbage": "F11",
    "change: settled": "F14",
    "upkeep: repaired": "F6",
    "upkeep: joined": "F15",
    "upkeep: pruned": "F15",
    "upkeep: put back": "F15",
    "upkeep: join refused": "F16",
    "partition": "F12",
    "swizzle": "F12",
    "pause": "F13",
    "clock-jump": "F13",
    "clock-back": "F13",
    "clock-set": "F13",
    "sick-disk": "F7",
    "crash: write with holes": "F3",
    "rolled-back-disk": "F16",
    "set-back": "F16",
    "hostile: set-back": "F16",
    "hostile: twins": "F17",
    "hostile: amnesia": "F17",
    "hostile: wrong-link": "F18",
    "hostile: silent": "F18",
    "hostile: selective": "F18",
    "hostile: withholder": "F18",
    "hostile: liar-in-catch-up": "F18",
    "hostile: stuffer": "F18",
    "hostile: forger": "F18",
    "hostile: strategist": "F18",
    "hostile: overfiller": "F24",
    "bad submissions": "F21",
    "hostile: wrong-clock-ahead": "F23",
    "hostile: wrong-clock-behind": "F23",
    "hostile: frozen-clock": "F23",
}
"""Maps each fault to its row in `tests/cells.toml`."""


@dataclass(frozen=True, slots=True)
class SeedSummary:
    """The summary of one seed's run."""

    seed: int
    events: int
    virtual_ms: int
    height: int
    faults: dict[str, int]
    invariant: str | None = None
    sentence: str = ""
    outcomes: dict[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class Campaign:
    engine: Engine
    seeds: int = 0
    first: int = 0
    last: int = 0
    events: int = 0
    virtual_ms: int = 0
    blocks: int = 0
    faults: dict[str, int] = field(default_factory=dict)
    outcomes: Counter[str] = field(default_factory=Counter)
    """How often each case occurred."""
    outcome_seeds: Counter[str] = field(default_factory=Counter)
    """In how many seeds each case occurred."""
    failures: list[tuple[int, str]] = field(default_factory=list)
    elapsed_s: float = 0.0

    def add(self, summary: SeedSummary) -> None:
        self.first = summary.seed if not self.seeds else self.first
        self.seeds, self.last = self.seeds + 1, summary.seed
        self.events += summary.events
        self.virtual_ms += summary.virtual_ms
        self.blocks += summary.height
        for name, count in summary.faults.items():
            self.faults[name] = self.faults.get(name, 0) + count
        self.outcomes.update(summary.outcomes)
        self.outcome_seeds.update(summary.outcomes.keys())
        if summary.invariant is not None:
            self.failures.append((summary.seed, summary.invariant))

    def format_json(self) -> str:
        """Return the campaign's results as a JSON object."""
        results = {
            "engine": self.engine,
            "first": self.first,
            "last": self.last,
            "seeds": self.seeds,
            "events": self.events,
            "virtual_hours": round(self.virtual_ms / 3_600_000, 2),
            "blocks": self.blocks,
            "minutes": round(self.elapsed_s / 60, 1),
            "faults": dict(sorted(self.faults.items())),
            "rows": self.rows,
            "outcomes": dict(sorted(self.outcomes.items())),
            "outcome_seeds": dict(sorted(self.outcome_seeds.items())),
            "failures": self.failures,
            "commit": get_current_commit(),
            "date": f"{datetime.now(UTC):%Y-%m-%d}",
        }
        return json.dumps(results, indent=1) + "\n"

    @property
    def rows(self) -> list[str]:
        """The rows of the fault table that this campaign covered. Every invariant is checked in
        every seed.
        """
        row_ids = {FAULT_ROWS[name] for name in self.faults if name in FAULT_ROWS}
        return sorted(row_ids, key=lambda row: int(row[1:]))

    def format_markdown(self) -> str:
        """Return the campaign's results as Markdown."""
        failures = "none" if not self.failures else ""
        return "\n".join(
            [
                f"# Simulation campaign: {self.engine}",
                "",
                "| Item | Value |",
                "|---|---|",
                f"| Date | {datetime.now(UTC):%Y-%m-%d} |",
                f"| Commit | {get_current_commit()} |",
                f"| Seeds | {self.seeds:,} ({self.first} to {self.last}, each once) |",
                f"| Events | {self.events:,} |",
                f"| Simulated hours | {self.virtual_ms / 3_600_000:.2f} |",
                f"| Blocks | {self.blocks:,} |",
                f"| Wall-clock minutes | {self.elapsed_s / 60:.1f} |",
                f"| Fault categories covered | {' '.join(self.rows)} |",
                f"| Failures | {len(self.failures)} |",
                "",
                "| Fault | Count (seeds, for network conditions, hostile validators and bad submissions) |",
                "|---|---|",
                *[f"| {name} | {count:,} |" for name, count in sorted(self.faults.items())],
                "",
                *self._format_outcome_table(),
                f"Failing seeds: {failures}",
                *[f"- {seed}: {invariant}" for seed, invariant in self.failures],
                "",
            ]
        )

    def _format_outcome_table(self) -> list[str]:
        rows = [
            f"| {name} | {count:,} | {self.outcome_seeds[name]:,} |"
            for name, count in sorted(self.outcomes.items())
        ]
        return ["| Outcome | Count | Seeds |", "|---|---|---|", *rows, ""] if rows else []


def get_current_commit() -> str:
    """Return the current commit, with a `+` if the working tree is modified, or "unknown" if git is
    unavailable.
    """
    try:
        commit_hash = _run_git("rev-parse", "--short=12", "HEAD")
        return commit_hash + (
            "+" if _run_git("status", "--porcelain", "--untracked-files=no") else ""
        )
    except (OSError, subprocess.CalledProcessError):
        return "unknown"


def _run_git(*args: str) -> str:
    process = subprocess.run(
        ["git", *args], cwd=ROOT, capture_output=True, text=True, check=True, timeout=30
    )
    return process.stdout.strip()


def run_seeds(
    engine: Engine, seeds: Iterable[int], until: float | None, jobs: int
) -> Iterator[SeedSummary]:
    """Run the seeds and yield their results in seed order. No new seed starts after `until`, in
    monotonic seconds.
    """
    seed_iterator = iter(seeds)
    if jobs == 1:
        for seed in seed_iterator:
            yield run_and_summarize_seed(engine, seed)
            if until is not None and time.monotonic() >= until:
                return
        return
    context = get_context("spawn")
    with ProcessPoolExecutor(jobs, context, max_tasks_per_child=SEEDS_PER_PROCESS) as pool:
        futures: deque[Future[SeedSummary]] = deque(
            pool.submit(run_and_summarize_seed, engine, seed)
            for seed in islice(seed_iterator, jobs + PREFETCH_SEEDS)
        )
        while futures:
            yield futures.popleft().result()
            if until is None or time.monotonic() < until:
                futures.extend(
                    pool.submit(run_and_summarize_seed, engine, seed)
                    for seed in islice(seed_iterator, 1)
                )


def run_and_summarize_seed(engine: Engine, seed: int) -> SeedSummary:
    """Run one seed and return its summary."""
    plan = build_plan(seed, engine)
    result = run_seed(seed, plan=plan)
    faults = dict(result.fault_counts)
    network_conditions = {
        name: getattr(plan.weather, name) for name in ("loss", "duplication", "reorder")
    }
    conditions = [name for name, share in network_conditions.items() if share]
    conditions += [f"hostile: {nature}" for nature in plan.hostile.values()]
    conditions += ["set-back"] if plan.set_back is not None else []
    conditions += ["bad submissions"] if plan.bad_share else []
    conditions += ["delay"] if plan.weather.delay_ms_mean > IDEAL_CONDITIONS.delay_ms_mean else []
    for name in conditions:
        faults[name] = faults.get(name, 0) + 1
    return _build_summary(seed, result, faults)


def _build_summary(seed: int, result: Result, faults: dict[str, int]) -> SeedSummary:
    violation = result.violation
    fields = (seed, result.events, result.virtual_ms, result.height, faults)
    if violation is None:
        return SeedSummary(*fields, outcomes=result.outcomes)
    return SeedSummary(*fields, violation.invariant, violation.message, result.outcomes)


def shrink_failing_seed(engine: Engine, seed: int, invariant: str) -> str:
    """Shrink a failing seed's plan, and return the command that replays the smallest plan found
    that violates the same invariant.
    """
    plan = build_plan(seed, engine)
    changes = shrink(plan, invariant)
    shrunk_plan = apply_changes(plan, changes)
    return f"{replay_command(plan, changes)}   # {shrunk_plan.members} members, faults {shrunk_plan.faults}"
