"""Reads `tests/regressions/seeds.txt`, the seeds that have failed."""

import re
from pathlib import Path
from typing import NamedTuple

from tests.sim.plan import Engine

SEEDS_FILE = Path(__file__).resolve().parent.parent / "regressions" / "seeds.txt"


class RegressionSeed(NamedTuple):
    engine: Engine
    seed: int
    level: int
    """The `Plan.level` of the run that failed."""
    story: str


def load_regression_seeds() -> list[RegressionSeed]:
    lines = SEEDS_FILE.read_text("utf-8").splitlines()
    return [_parse_line(line) for line in lines if line.strip() and not line.startswith("#")]


def _parse_line(line: str) -> RegressionSeed:
    match = re.fullmatch(r"(raft/)?(\d+)@(\d+) (.+)", line)
    if match is None:
        raise ValueError(f"a line of {SEEDS_FILE} must be `[raft/]SEED@LEVEL STORY`: {line}")
    raft_prefix, seed, level, story = match.groups()
    return RegressionSeed("raft" if raft_prefix else "pbft", int(seed), int(level), story)
