"""Tests that the consensus engines pass the explorer's default runs, and that some run finds each
planted bug.
"""

from collections.abc import Callable, Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.consensus.accountability import double_sign_guard
from tallystick.consensus.pbft import normal_case, state, view_change
from tallystick.consensus.pbft.messages import ViewChange
from tallystick.consensus.raft import elections, follower
from tallystick.consensus.raft import engine as raft_core
from tallystick.consensus.raft import state as raft_state
from tallystick.consensus.raft.state import RaftState
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.errors import InvariantError
from tallystick.network.wire.ids import Height, View
from tests.explorer.explorer import ExplorationStats, explore

CHUNK_SIZE = 250
RUNS = {"raft": 2_000, "pbft": 1_500}
"""The number of runs per engine, which take about half a minute on one core."""
VIOLATION_ERRORS = (AssertionError, InvariantError)

Plant = Callable[[pytest.MonkeyPatch], None]


CHUNKS = [
    pytest.param(engine, first, marks=[pytest.mark.rotating(one_in=12)] if first else [])
    for engine in RUNS
    for first in range(0, RUNS[engine], CHUNK_SIZE)
]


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


@pytest.mark.parametrize(("engine", "first"), CHUNKS)
def test_validators_agree_under_partial_message_delivery(engine: str, first: int) -> None:
    explore_chunk(engine, first)


@pytest.mark.rotating(one_in=96)
@pytest.mark.parametrize("engine", RUNS)
def test_validators_agree_on_campaign_seeds(engine: str, campaign_first: int) -> None:
    explore_chunk(engine, campaign_first)


def test_exploration_is_deterministic() -> None:
    for engine in RUNS:
        assert explore(engine, 3) == explore(engine, 3)


# -- planted bugs ----------------------------------------------------------------------------------


def plant_ack_of_whole_log(patch: pytest.MonkeyPatch) -> None:
    original = follower._send_append_ack

    def acknowledge_whole_log(engine_state: RaftState, match: Height, round_: int) -> None:
        original(engine_state, engine_state.log.last_height, round_)

    patch.setattr(follower, "_send_append_ack", acknowledge_whole_log)


def plant_commit_past_append(patch: pytest.MonkeyPatch) -> None:
    def trust_leader_commit(engine_state: RaftState) -> None:
        engine_state.commit_index = Height(
            max(
                engine_state.commit_index,
                min(engine_state.leader_commit, engine_state.log.last_height),
            )
        )

    patch.setattr(follower, "advance_commit", trust_leader_commit)


def plant_unpersisted_vote(patch: pytest.MonkeyPatch) -> None:
    """Persist votes in neither the engine's record nor the guard, so that terms survive a crash but
    votes do not.
    """
    original_init = raft_core.Raft.__init__

    def init_without_vote(self: raft_core.Raft, *args: Any, **kwargs: Any) -> None:
        original_init(self, *args, **kwargs)
        self._state.voted_for = None

    patch.setattr(raft_core.Raft, "__init__", init_without_vote)
    patch.setattr(double_sign_guard.DoubleSignGuard, "may_change_view", lambda *_: True)


def plant_unpersisted_term_and_vote(patch: pytest.MonkeyPatch) -> None:
    original_record = raft_state.RaftState._encode_record

    def record_without_term(self: RaftState) -> bytes:
        decoded = raft_state.RECORD.decode(original_record(self))
        return raft_state.RECORD.encode(replace(decoded, term=View(0), voted_for=None))

    patch.setattr(raft_state.RaftState, "_encode_record", record_without_term)
    patch.setattr(double_sign_guard.DoubleSignGuard, "min_view", property(lambda _: View(0)))
    patch.setattr(double_sign_guard.DoubleSignGuard, "may_change_view", lambda *_: True)
    patch.setattr(double_sign_guard.DoubleSignGuard, "may_prepare", lambda *_: True)
    patch.setattr(double_sign_guard.DoubleSignGuard, "may_commit", lambda *_: True)


def plant_stale_log_may_lead(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(elections, "_is_log_up_to_date", lambda *_: True)


def make_tip_selector(rank: Callable[[Certificate], Any]) -> Any:
    def select_tip(changes: Iterable[ViewChange]) -> Certificate | None:
        certificates = [change.certificate for change in changes if change.certificate is not None]
        return max(certificates, key=rank, default=None)

    return select_tip


def plant_tip_by_view_only(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        view_change,
        "select_tip",
        make_tip_selector(lambda certificate: (certificate.view, -certificate.height)),
    )


def plant_tip_by_height_first(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        view_change,
        "select_tip",
        make_tip_selector(lambda certificate: (certificate.height, certificate.view)),
    )


def plant_view_change_without_proof(patch: pytest.MonkeyPatch) -> None:
    original = view_change.sign_view_change
    patch.setattr(
        view_change,
        "sign_view_change",
        lambda engine_state, view, _: original(engine_state, view, None),
    )


def plant_ignored_guard(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(double_sign_guard.DoubleSignGuard, "_try_record_slot", lambda *_: True)
    patch.setattr(double_sign_guard.DoubleSignGuard, "get_last_prepared", lambda *_: None)
    patch.setattr(double_sign_guard.DoubleSignGuard, "may_prepare", lambda *_: True)


def plant_prepare_for_wrong_parent(patch: pytest.MonkeyPatch) -> None:
    def next_block(engine_state: state.PbftState) -> Any:
        height = (
            engine_state.last_prepared[0] + 1
            if engine_state.last_prepared is not None
            else engine_state.final_height + 1
        )
        link = engine_state.proposals.get(Height(height))
        return None if link is None else engine_state.blocks.get(link)

    patch.setattr(normal_case, "_find_next_block", next_block)
    patch.setattr(double_sign_guard, "_is_valid_successor", lambda *_: True)


@pytest.mark.parametrize(
    ("engine", "plant"),
    [
        ("raft", plant_ack_of_whole_log),
        ("raft", plant_commit_past_append),
        ("raft", plant_unpersisted_vote),
        ("raft", plant_unpersisted_term_and_vote),
        ("raft", plant_stale_log_may_lead),
        ("pbft", plant_tip_by_view_only),
        # found by one run in 700
        pytest.param("pbft", plant_tip_by_height_first, marks=pytest.mark.rotating),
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
