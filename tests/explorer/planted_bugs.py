"""Bugs that the explorer must find. The mutants plant them too."""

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
from tallystick.network.wire.ids import Height, View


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
