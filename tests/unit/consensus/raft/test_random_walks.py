"""Randomized Raft tests that check agreement, durability, election safety and log matching after
every step, and liveness at the end.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick.consensus.engine_api import ReadIndexResult
from tallystick.consensus.raft import elections, follower, read_index_and_transfer
from tallystick.consensus.raft.state import RaftState
from tallystick.network.wire.ids import Height, NodeId
from tests.selection import mark_long_after
from tests.unit.consensus.raft.fake_replica import InvariantViolation
from tests.unit.consensus.raft.walk import walk

SEEDS = 300
ROOT = Path(__file__).resolve().parents[4]


@pytest.mark.parametrize("first", mark_long_after(range(0, SEEDS, 50), 1))
def test_random_walks_preserve_safety_and_liveness(first: int) -> None:
    outcomes = [walk(seed) for seed in range(first, first + 50)]
    assert sum(outcome.height for outcome in outcomes) > 500
    assert sum(outcome.terms for outcome in outcomes) > 100
    assert any(outcome.truncations for outcome in outcomes)
    assert sum(outcome.reads for outcome in outcomes) > 50


def test_random_walk_does_not_depend_on_hash_seed() -> None:
    program = (
        "from tests.unit.consensus.raft.walk import walk\n"
        "print([(o.digest, o.height, o.terms) for o in map(walk, range(7_000, 7_012))])"
    )
    outputs = [
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": seed},
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    ]
    assert outputs[0] == outputs[1]
    assert outputs[0].count("'") == 24


def _any_log_may_lead(state: RaftState, request: object) -> bool:
    return True


def _trust_commit_index(state: RaftState) -> None:
    state.commit_index = Height(
        max(state.commit_index, min(state.leader_commit, state.log.last_height))
    )


def _acknowledge_whole_log(state: RaftState, match: Height, round_: int) -> None:
    _honest_acknowledge(state, state.log.last_height, round_)


_honest_acknowledge = follower._send_append_ack


def _serve_read_unconfirmed(state: RaftState, requester: NodeId, token: int, now_ms: int) -> None:
    """Simulate a faulty leader that serves reads without confirming its leadership, as with an
    infinite lease.
    """
    if requester == state.me:
        state.effects.append(ReadIndexResult(token, state.commit_index))


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("room", "name", "mutant"),
    [
        (elections, "_is_log_up_to_date", _any_log_may_lead),
        (follower, "advance_commit", _trust_commit_index),
        (follower, "_send_append_ack", _acknowledge_whole_log),
        (read_index_and_transfer, "_start_leader_read", _serve_read_unconfirmed),
    ],
)
def test_random_walks_detect_mutants(
    monkeypatch: pytest.MonkeyPatch, room: object, name: str, mutant: object
) -> None:
    monkeypatch.setattr(room, name, mutant)
    with pytest.raises(InvariantViolation):
        _run_walks(range(400))


def _run_walks(seeds: range) -> None:
    for seed in seeds:
        walk(seed)
