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
from tests.explorer.explorer import Explored, explore

CHUNK = 250
RUNS = {"raft": 2_000, "pbft": 1_500}
"""The number of runs per engine, which take about half a minute on one core."""
LOUD = (AssertionError, InvariantError)

Plant = Callable[[pytest.MonkeyPatch], None]


QUICK = 2
"""The number of chunks per engine in a run without `--long`."""
CHUNKS = [
    pytest.param(engine, first, marks=[pytest.mark.campaign] if first >= QUICK * CHUNK else [])
    for engine in RUNS
    for first in range(0, RUNS[engine], CHUNK)
]


def explore_chunk(engine: str, first: int) -> None:
    """Run one chunk of seeds, and check that it exercised blocks, view changes, crashes and
    Byzantine messages. `explore` raises on disagreement.
    """
    found: list[Explored] = []
    for seed in range(first, first + CHUNK):
        try:
            found.append(explore(engine, seed))
        except LOUD as error:
            raise AssertionError(f"explore({engine!r}, {seed}): {error}") from error
    assert sum(run.height for run in found) > 2 * CHUNK
    assert sum(run.views for run in found) > 2 * CHUNK
    assert sum(run.crashes for run in found) > CHUNK
    assert sum(run.statements for run in found) > 50 * CHUNK
    assert engine == "raft" or sum(run.lies for run in found) > CHUNK


def explore_all(engine: str, seeds: range) -> None:
    for seed in seeds:
        explore(engine, seed)


@pytest.mark.parametrize(("engine", "first"), CHUNKS)
def test_whatever_part_of_the_messages_arrives_the_members_agree(engine: str, first: int) -> None:
    explore_chunk(engine, first)


@pytest.mark.campaign(long=True)
@pytest.mark.parametrize("engine", RUNS)
def test_many_more_parts(engine: str, campaign_first: int) -> None:
    explore_chunk(engine, campaign_first)


def test_a_run_is_the_same_twice() -> None:
    for engine in RUNS:
        assert explore(engine, 3) == explore(engine, 3)


# -- planted bugs ----------------------------------------------------------------------------------


def acknowledges_its_whole_log(patch: pytest.MonkeyPatch) -> None:
    honest = follower._acknowledge

    def whole_log(at: RaftState, match: Height, round_: int) -> None:
        honest(at, at.log.last_height, round_)

    patch.setattr(follower, "_acknowledge", whole_log)


def commit_index_past_the_append(patch: pytest.MonkeyPatch) -> None:
    def trusts(at: RaftState) -> None:
        at.commit = Height(max(at.commit, min(at.leader_commit, at.log.last_height)))

    patch.setattr(follower, "advance_commit", trusts)


def vote_not_persisted(patch: pytest.MonkeyPatch) -> None:
    """Persist votes in neither the engine's record nor the guard, so that terms survive a crash but
    votes do not.
    """
    began = raft_core.Raft.__init__

    def init(self: raft_core.Raft, *given: Any, **named: Any) -> None:
        began(self, *given, **named)
        self._state.voted_for = None

    patch.setattr(raft_core.Raft, "__init__", init)
    patch.setattr(double_sign_guard.Guard, "may_change_view", lambda *_: True)


def term_and_vote_not_persisted(patch: pytest.MonkeyPatch) -> None:
    recorded = raft_state.RaftState._record

    def record(self: RaftState) -> bytes:
        kept = raft_state.RECORD.decode(recorded(self))
        return raft_state.RECORD.encode(replace(kept, term=View(0), voted_for=None))

    patch.setattr(raft_state.RaftState, "_record", record)
    patch.setattr(double_sign_guard.Guard, "floor", property(lambda _: View(0)))
    patch.setattr(double_sign_guard.Guard, "may_change_view", lambda *_: True)
    patch.setattr(double_sign_guard.Guard, "may_prepare", lambda *_: True)
    patch.setattr(double_sign_guard.Guard, "may_commit", lambda *_: True)


def any_log_may_lead(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(elections, "_may_lead", lambda *_: True)


def largest(rank: Callable[[Certificate], Any]) -> Any:
    def tip_of(changes: Iterable[ViewChange]) -> Certificate | None:
        shown = [change.certificate for change in changes if change.certificate is not None]
        return max(shown, key=rank, default=None)

    return tip_of


def tip_by_view_alone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(view_change, "tip_of", largest(lambda each: (each.view, -each.height)))


def tip_by_height_first(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(view_change, "tip_of", largest(lambda each: (each.height, each.view)))


def view_changes_show_nothing(patch: pytest.MonkeyPatch) -> None:
    signed = view_change.signed_change
    patch.setattr(view_change, "signed_change", lambda at, view, _: signed(at, view, None))


def guard_not_consulted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(double_sign_guard.Guard, "_vacant", lambda *_: True)
    patch.setattr(double_sign_guard.Guard, "last_prepared", lambda *_: None)
    patch.setattr(double_sign_guard.Guard, "may_prepare", lambda *_: True)


def prepare_for_a_child_of_another_parent(patch: pytest.MonkeyPatch) -> None:
    def next_block(at: state.PbftState) -> Any:
        height = at.last[0] + 1 if at.last is not None else at.final_height + 1
        link = at.proposals.get(Height(height))
        return None if link is None else at.blocks.get(link)

    patch.setattr(normal_case, "_next_block", next_block)
    patch.setattr(double_sign_guard, "_child", lambda *_: True)


@pytest.mark.parametrize(
    ("engine", "plant"),
    [
        ("raft", acknowledges_its_whole_log),
        ("raft", commit_index_past_the_append),
        ("raft", vote_not_persisted),
        ("raft", term_and_vote_not_persisted),
        ("raft", any_log_may_lead),
        ("pbft", tip_by_view_alone),
        # found by one run in 700
        pytest.param("pbft", tip_by_height_first, marks=pytest.mark.campaign),
        ("pbft", view_changes_show_nothing),
        ("pbft", guard_not_consulted),
        ("pbft", prepare_for_a_child_of_another_parent),
    ],
    ids=lambda value: getattr(value, "__name__", str(value)),
)
def test_the_explorer_meets_a_planted_bug(
    engine: str, plant: Plant, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(LOUD):
        explore_all(engine, range(RUNS[engine]))
