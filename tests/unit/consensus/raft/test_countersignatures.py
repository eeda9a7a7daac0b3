"""Tests that Raft certifies a block only after commit, execution and fsync, and never certifies two
blocks at one height.
"""

import pytest

from tallystick.consensus.engine_api import ValidationResult
from tallystick.consensus.raft import countersignatures
from tallystick.consensus.raft.messages import (
    AppendAck,
    AppendEntries,
    Countersignature,
    Decided,
    Declined,
)
from tallystick.consensus.raft.state import HEIGHTS_AHEAD_MAX, RaftState
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire.ids import Height, NodeId, View
from tallystick.network.wire.vote_signing import Phase, vote_message
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.fake_replica import FakeCrypto, InvariantViolation, make_block
from tests.unit.consensus.raft.scenario_steps import (
    cluster_led_by,
    deliver_messages,
    drop_matching,
    find_messages,
    inject_message,
    link_at,
)


def test_blocks_are_countersigned_after_commit_not_on_append() -> None:
    """A receipt must never refer to a block that a new leader can overwrite."""
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    deliver_messages(cluster, AppendEntries)
    assert link_at(cluster, 1, 2) is not None
    assert not find_messages(cluster, Countersignature), "countersigned at append"
    cluster.sync(0)
    deliver_messages(cluster, AppendAck)
    assert {wire.sender for wire in find_messages(cluster, Countersignature)} == {0}
    deliver_messages(cluster, AppendEntries)
    assert {wire.sender for wire in find_messages(cluster, Countersignature)} == {0, 1, 2}
    cluster.quiesce()
    assert cluster.heights() == [2, 2, 2]


def test_countersignature_waits_for_fsync() -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    deliver_messages(cluster, AppendEntries)
    cluster.sync(0)
    for wire in find_messages(cluster, AppendAck):
        cluster.deliver(wire)
    assert cluster.members[cluster.ids[0]].state.commit_index == 2
    assert not find_messages(cluster, Countersignature, sender=0)
    cluster.sync(0)
    assert find_messages(cluster, Countersignature, sender=0)


def test_restarted_node_executes_block_before_countersigning() -> None:
    """After a restart, the log counts as acknowledged, but its blocks are re-executed before they
    are countersigned.
    """
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    deliver_messages(cluster, AppendEntries)
    cluster.sync(0)
    cluster.crash(1)
    cluster.validate = lambda node, request: None if node == 1 else ValidationResult.AGREE
    cluster.restart(1)
    cluster.run_for(300)
    assert not [
        note for note in cluster.members[cluster.ids[1]].traces if note.name == "countersign"
    ]
    cluster.validate = lambda node, request: ValidationResult.AGREE
    cluster.complete_validations(1)
    cluster.run_for(300)
    assert cluster.heights()[1] == cluster.heights()[0] >= 2


def test_certificate_has_entry_term_and_majority_of_votes() -> None:
    for validator_count, majority in ((1, 1), (2, 2), (3, 2), (4, 3), (5, 3)):
        cluster = cluster_led_by(0, members=validator_count)
        certificate = cluster.members[cluster.ids[0]].certificate
        assert certificate is not None
        assert len(certificate.votes) == majority
        assert (certificate.phase, certificate.view) == (Phase.COMMIT, 1)
        assert countersignatures.is_valid_certificate(
            cluster.members[cluster.ids[0]].state, certificate
        )


def forge_certificate(cluster: Cluster, height: int, signers: tuple[int, ...]) -> Certificate:
    setup = cluster.members[cluster.ids[0]].state.setup
    block = make_block(height, setup.genesis_link, 0, 0)
    message = vote_message(
        setup.chain,
        setup.lane,
        setup.epoch,
        View(1),
        block.height,
        Phase.COMMIT,
        block.link,
        block.parent_link,
    )
    votes = tuple(CertVote(NodeId(node), FakeCrypto(node).sign(message)) for node in signers)
    return Certificate(
        Phase.COMMIT, setup.epoch, View(1), block.height, block.link, block.parent_link, votes
    )


def test_certificate_without_majority_is_rejected() -> None:
    cluster = cluster_led_by(0)
    state = cluster.members[cluster.ids[2]].state
    assert countersignatures.is_valid_certificate(state, forge_certificate(cluster, 9, (0, 1)))
    assert not countersignatures.is_valid_certificate(state, forge_certificate(cluster, 9, (0,)))
    inject_message(cluster, 2, 1, Decided(forge_certificate(cluster, 9, (0,))))
    assert cluster.members[cluster.ids[2]].behind is None
    inject_message(cluster, 2, 1, Decided(forge_certificate(cluster, 9, (0, 1))))
    assert cluster.members[cluster.ids[2]].behind is not None


def test_forged_countersignature_is_rejected_and_sender_logged() -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    deliver_messages(cluster, AppendEntries)
    cluster.sync(0)
    deliver_messages(cluster, AppendAck)
    countersignature = find_messages(cluster, Countersignature, 0, 1)[0].message
    assert isinstance(countersignature, Countersignature)
    cluster.drop_messages()
    inject_message(cluster, 1, 2, countersignature)  # node 2 presents node 0's signature as its own
    inject_message(cluster, 1, 0, countersignature)
    validator = cluster.members[cluster.ids[1]]
    assert validator.height == 1
    assert [note.facts["sender"] for note in validator.traces if note.name == "forged-vote"] == [2]


@pytest.mark.parametrize(
    ("ahead", "kept"), [(HEIGHTS_AHEAD_MAX, True), (HEIGHTS_AHEAD_MAX + 1, False)]
)
def test_future_countersignatures_are_kept_up_to_limit(ahead: int, kept: bool) -> None:
    cluster = cluster_led_by(0)
    state = cluster.members[cluster.ids[1]].state
    height = Height(state.final_height + ahead)
    vote = Countersignature(
        state.setup.epoch, View(1), height, state.final_link, state.final_link, bytes(64)
    )
    inject_message(cluster, 1, 2, vote)
    assert ((View(1), height) in state.ballots) is kept


def test_lost_countersignatures_are_resent() -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    for _ in range(6):
        for node in cluster.ids:
            cluster.sync(node)
        deliver_messages(cluster, (AppendEntries, AppendAck))
        drop_matching(cluster, lambda wire: isinstance(wire.message, Countersignature))
    assert cluster.heights() == [1, 1, 1]
    cluster.run_for(200)
    assert cluster.heights() == [2, 2, 2]


def test_leader_with_divergent_result_steps_down_permanently() -> None:
    cluster = cluster_led_by(0)
    cluster.validate = lambda node, request: (
        ValidationResult.DISAGREE
        if request.block.height == 2 and request.block.data[41] == 0
        else ValidationResult.AGREE
    )
    cluster.add_work(0)
    for _ in range(4):
        for node in cluster.ids:
            cluster.sync(node)
        deliver_messages(cluster, (AppendEntries, Declined))
    leader = cluster.members[cluster.ids[0]]
    assert not leader.state.is_leader
    assert "executed the block proposed at height 2 differently" in leader.alarms[0]
    assert leader.state.is_campaign_blocked(cluster.now_ms + 10**9)
    cluster.run_for(4_000)
    assert cluster.leader in (1, 2)
    assert cluster.heights()[0] == cluster.heights()[1] >= 2
    assert link_at(cluster, 0, 2) not in leader.state.abandoned_blocks


def test_single_disagreeing_follower_does_not_unseat_leader() -> None:
    cluster = cluster_led_by(0)
    cluster.validate = lambda node, request: (
        ValidationResult.DISAGREE if node == 2 else ValidationResult.AGREE
    )
    cluster.add_work(0)
    cluster.run_for(60)
    assert cluster.leader == 0
    assert cluster.heights()[:2] == [2, 2]
    assert cluster.members[cluster.ids[2]].state.halted or cluster.heights()[2] <= 2


def test_follower_with_wrong_clock_accepts_committed_blocks() -> None:
    """A follower with a wrong clock delays only itself."""
    cluster = cluster_led_by(0)
    cluster.validate = lambda node, request: (
        ValidationResult.REFUSE if node == 2 and request.fresh else ValidationResult.AGREE
    )
    for _ in range(5):
        cluster.add_work(0)
        cluster.run_for(200)
    assert cluster.leader == 0
    assert cluster.heights()[2] == cluster.heights()[0] >= 6
    assert not cluster.members[cluster.ids[2]].alarms


def test_leader_with_rejected_timestamps_is_replaced() -> None:
    cluster = cluster_led_by(0)
    cluster.validate = lambda node, request: (
        ValidationResult.REFUSE
        if request.fresh and request.block.data[41] == 0
        else ValidationResult.AGREE
    )
    for _ in range(30):
        for node in cluster.ids:
            cluster.add_work(node)
        cluster.run_for(100)
    assert cluster.leader in (1, 2)
    assert min(cluster.heights()) >= 5


def test_leader_without_progress_is_replaced() -> None:
    """Validation of the leader's blocks never completes, as with missing transaction bodies or a
    timestamp far in the future.
    """
    cluster = cluster_led_by(0)
    cluster.validate = lambda node, request: (
        None if request.fresh and request.block.data[41] == 0 else ValidationResult.AGREE
    )
    cluster.add_work(0)
    for _ in range(60):
        for node in cluster.ids:
            cluster.add_work(node)
        cluster.run_for(100)
    assert cluster.leader in (1, 2)
    assert min(cluster.heights()) >= 5


def test_mutant_that_countersigns_on_append_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    original = countersignatures.sign_committed_entries

    def sign_before_commit(state: RaftState, now_ms: int) -> None:
        commit, state.commit_index = state.commit_index, state.log.last_height
        original(state, now_ms)
        state.commit_index = commit

    monkeypatch.setattr(countersignatures, "sign_committed_entries", sign_before_commit)
    with pytest.raises(
        (AssertionError, InvariantViolation), match=r"countersigned at append|not committed"
    ):
        test_blocks_are_countersigned_after_commit_not_on_append()


def test_follower_fetches_final_block_it_cannot_execute() -> None:
    """The follower lacks the transactions of a block that the other nodes have already finalized.

    With appends alone it would wait until the log is compacted, and a three-node network could not
    tolerate another failure in the meantime.
    """
    cluster = cluster_led_by(0)
    cluster.validate = lambda node, request: None if node == 2 else ValidationResult.AGREE
    cluster.add_work(0)
    cluster.run_for(4 * cluster.members[cluster.ids[0]].state.election_timer.heartbeat_ms)
    assert cluster.heights() == [2, 2, 2]
