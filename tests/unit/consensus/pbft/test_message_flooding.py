"""Regression tests for a malicious validator that wastes processing time by flooding peers with its
own validly signed messages.
"""

from collections.abc import Callable

import pytest

from tallystick.consensus.engine_api import Tick
from tallystick.consensus.pbft.messages import ViewChange
from tallystick.consensus.pbft.view_change import sign_view_change
from tallystick.network.wire.ids import Link, View
from tallystick.network.wire.vote_signing import Phase
from tests.unit.consensus.pbft.cluster import Keys, PbftCluster, build_signed_vote, message_event

HOSTILE = 3


def cluster_with_final_block() -> PbftCluster:
    cluster = PbftCluster()
    cluster.announce_work()
    cluster.run(100)
    assert min(cluster.heights()) > 0
    return cluster


def build_hostile_view_changes(cluster: PbftCluster, views: range) -> list[ViewChange]:
    state = cluster.engine(HOSTILE)._state
    return [sign_view_change(state, View(view), state.high_certificate) for view in views]


def record_verifications(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    verified_keys: list[bytes] = []
    verify: Callable[[Keys, bytes, bytes, bytes], bool] = Keys.verify

    def recording_verify(self: Keys, key: bytes, message: bytes, signature: bytes) -> bool:
        verified_keys.append(key)
        return verify(self, key, message, signature)

    monkeypatch.setattr(Keys, "verify", recording_verify)
    return verified_keys


def test_view_change_flood_verification_is_rate_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = cluster_with_final_block()
    changes = build_hostile_view_changes(cluster, range(2, 1_002))
    verified_keys = record_verifications(monkeypatch)
    for change in changes:
        cluster.handle_event(0, message_event(HOSTILE, change))
    assert 0 < len(verified_keys) < 150
    cluster.now_ms += 1_000
    late_change = build_hostile_view_changes(cluster, range(2_000, 2_001))[0]
    cluster.handle_event(0, message_event(HOSTILE, late_change))
    assert cluster.engine(0)._state.view_changes[late_change.signer] == late_change


def test_vote_flood_does_not_cause_repeated_quorum_checks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = cluster_with_final_block()
    state = cluster.engine(0)._state
    final = state.final_height
    for view in (0, 1, 2):
        for height in range(final + 1, final + 60):
            link = Link(bytes(32))
            vote = build_signed_vote(HOSTILE, Phase.COMMIT, view, height, link, link)
            cluster.handle_event(0, message_event(HOSTILE, vote))
    assert len(state.ballots) > 100
    calls: list[object] = []
    monkeypatch.setattr(type(state), "build_quorum_certificate", lambda *args: calls.append(args))
    cluster.handle_event(0, Tick())
    assert len(calls) < 10
