"""Tests that the consensus engines pass the explorer's default runs, and that some run finds each
planted bug.
"""

from collections.abc import Callable

import pytest

from tallystick.common.errors import InvariantError
from tests.explorer.explorer import ExplorationStats, explore
from tests.explorer.planted_bugs import (
    plant_ack_of_whole_log,
    plant_commit_past_append,
    plant_ignored_guard,
    plant_prepare_for_wrong_parent,
    plant_stale_log_may_lead,
    plant_tip_by_height_first,
    plant_tip_by_view_only,
    plant_unpersisted_term_and_vote,
    plant_unpersisted_vote,
    plant_view_change_without_proof,
)

CHUNK_SIZE = 100
RUNS = {"raft": 2_000, "pbft": 2_000}
"""The number of runs per engine, which take about half a minute on one core."""
VIOLATION_ERRORS = (AssertionError, InvariantError)

Plant = Callable[[pytest.MonkeyPatch], None]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "first" in metafunc.fixturenames:
        runs = metafunc.config.getoption("--explore", default=None)
        chunks = [
            (engine, first)
            for engine in RUNS
            for first in range(0, runs or RUNS[engine], CHUNK_SIZE)
        ]
        metafunc.parametrize(("engine", "first"), chunks)


def explore_chunk(engine: str, first: int) -> None:
    """Run one chunk of seeds, and check that it exercised blocks, view changes, crashes and
    Byzantine messages. `explore` raises on disagreement.
    """
    runs: list[ExplorationStats] = []
    for seed in range(first, first + CHUNK_SIZE):
        try:
            runs.append(explore(engine, seed))
        except VIOLATION_ERRORS as error:
            raise AssertionError(f"explore({engine!r}, {seed}): {error}") from error
    assert sum(run.height for run in runs) > 2 * CHUNK_SIZE
    assert sum(run.views for run in runs) > 2 * CHUNK_SIZE
    assert sum(run.crashes for run in runs) > CHUNK_SIZE
    assert sum(run.statements for run in runs) > 50 * CHUNK_SIZE
    assert engine == "raft" or sum(run.lies for run in runs) > CHUNK_SIZE


def explore_all(engine: str, seeds: range) -> None:
    for seed in seeds:
        explore(engine, seed)


@pytest.mark.long(after=1)
def test_validators_agree_under_partial_message_delivery(engine: str, first: int) -> None:
    explore_chunk(engine, first)


def test_exploration_is_deterministic() -> None:
    for engine in RUNS:
        assert explore(engine, 3) == explore(engine, 3)


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("engine", "plant"),
    [
        ("raft", plant_ack_of_whole_log),
        ("raft", plant_commit_past_append),
        ("raft", plant_unpersisted_vote),
        ("raft", plant_unpersisted_term_and_vote),
        ("raft", plant_stale_log_may_lead),
        ("pbft", plant_tip_by_view_only),
        ("pbft", plant_tip_by_height_first),
        ("pbft", plant_view_change_without_proof),
        ("pbft", plant_ignored_guard),
        ("pbft", plant_prepare_for_wrong_parent),
    ],
    ids=lambda value: getattr(value, "__name__", str(value)),
)
def test_explorer_finds_planted_bug(
    engine: str, plant: Plant, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(VIOLATION_ERRORS):
        explore_all(engine, range(RUNS[engine]))
