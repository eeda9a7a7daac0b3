"""Tests for PBFT's read index with dishonest responses, and for leaders that abandon their own
view.
"""

import pytest
from msgspec.structs import replace

from tallystick.consensus import engine_api
from tallystick.consensus.pbft.messages import Message, ReadIndexReply, ReadIndexRequest, ViewChange
from tallystick.consensus.pbft.read_index import ROUNDS_MAX
from tallystick.consensus.pbft.view_change import sign_view_change
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.ids import Epoch, Height, NodeId, View
from tallystick.network.wire.vote_signing import Phase
from tests.unit.consensus.pbft.cluster import PbftCluster, is_commit, message_event


def request_read_index(
    cluster: PbftCluster, node: int, round_: int, *replies: tuple[int, Message]
) -> int | None:
    """Request the read index at `node` and deliver `replies`. Return the index, or None if it is
    still unknown.
    """
    effects = cluster.handle_event(node, engine_api.ReadIndex(round_))
    for sender, reply in replies:
        effects += cluster.handle_event(node, message_event(sender, reply))
    indexes = [effect.index for effect in effects if isinstance(effect, engine_api.ReadIndexResult)]
    return indexes[0] if indexes else None


def build_reply(round_: int, certificate: Certificate | None) -> ReadIndexReply:
    return ReadIndexReply(Epoch(0), round_, certificate)


def cluster_with_one_finalizer() -> PbftCluster:
    """Return a cluster in which height 1 is final only at validator 0. The others have signed
    COMMIT but have no commit certificate.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, to, message: not is_commit(message) or to == 0)
    assert cluster.heights() == [1, 0, 0, 0]
    cluster.drop_messages()
    return cluster


@pytest.mark.parametrize("silent", [0, 1, 2])
def test_read_index_includes_block_finalized_by_only_one_validator(silent: int) -> None:
    """Validator 3 requests the read index. Whichever peer stays silent, another signer returns the
    prepared certificate.
    """
    cluster = cluster_with_one_finalizer()
    effects = cluster.handle_event(3, engine_api.ReadIndex(7))
    for sender, to, message in list(cluster.wire):
        if silent not in (sender, to):
            cluster.handle_event(to, engine_api.MessageReceived(sender, message))
    replies = [(sender, to, message) for sender, to, message in cluster.wire if to == 3]
    for sender, _, message in replies:
        if sender != silent:
            effects += cluster.handle_event(3, engine_api.MessageReceived(sender, message))
    assert [
        effect.index for effect in effects if isinstance(effect, engine_api.ReadIndexResult)
    ] == [1]


def test_byzantine_reply_cannot_lower_or_inflate_index() -> None:
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver()
    cluster.drop_messages()
    final = cluster.validators[NodeId(1)].disk.final
    assert final is not None
    forged = replace(final, height=Height(10**9))
    assert (
        request_read_index(cluster, 0, 1, (3, build_reply(1, forged)), (1, build_reply(1, final)))
        is None
    )
    assert "forged-certificate" in cluster.validators[NodeId(0)].traces
    assert (
        request_read_index(cluster, 0, 2, (3, build_reply(2, None)), (1, build_reply(2, final)))
        == final.height
    )


def test_duplicate_and_wrong_round_replies_are_ignored() -> None:
    cluster = PbftCluster(4)
    duplicate = (1, build_reply(5, None))
    assert (
        request_read_index(cluster, 0, 5, duplicate, duplicate, (2, build_reply(4, None))) is None
    )
    assert (
        request_read_index(cluster, 0, 6, (1, build_reply(6, None)), (2, build_reply(6, None))) == 0
    )


def test_unanswered_rounds_are_limited() -> None:
    cluster = PbftCluster(4)
    for round_ in range(3 * ROUNDS_MAX):
        cluster.handle_event(0, engine_api.ReadIndex(round_))
    assert len(cluster.engine(0)._state.reads) == ROUNDS_MAX


def test_request_from_other_epoch_is_ignored() -> None:
    cluster = PbftCluster(4)
    cluster.drop_messages()
    cluster.handle_event(0, message_event(1, ReadIndexRequest(Epoch(1), 3)))
    assert not cluster.queued_messages(ReadIndexReply)


def test_commit_certificate_in_reply_finalizes_block() -> None:
    """In an idle network, a returning validator has no other way to learn what it missed."""
    cluster = cluster_with_one_finalizer()
    final = cluster.validators[NodeId(0)].disk.final
    assert final is not None
    cluster.handle_event(3, engine_api.ReadIndex(1))
    cluster.handle_event(3, message_event(0, build_reply(1, final)))
    assert cluster.heights() == [1, 0, 0, 1]


def test_prepared_certificate_raises_index_without_finalizing() -> None:
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, __, message: not is_commit(message))
    cluster.drop_messages()
    high = cluster.engine(1)._state.high_certificate
    assert high is not None
    assert high.phase == Phase.PREPARE
    reader = PbftCluster(4)
    assert (
        request_read_index(reader, 3, 1, (1, build_reply(1, high)), (2, build_reply(1, None))) == 1
    )
    assert reader.heights() == [0, 0, 0, 0]


# -- a leader leaves its own view --


def build_view_change(cluster: PbftCluster, signer: int, view: int) -> ViewChange:
    return sign_view_change(cluster.engine(signer)._state, View(view), None)


def test_validators_change_view_when_leader_steps_down() -> None:
    cluster = PbftCluster(4)
    cluster.handle_event(0, engine_api.HandOver())
    cluster.deliver()
    views = {cluster.engine(node).status().view for node in range(4)}
    assert views == {1}
    assert all(cluster.engine(node).status().active for node in range(4))


@pytest.mark.parametrize(
    ("signer", "view"),
    [(0, 2), (0, 10**9), (1, 1), (2, 1)],
    ids=["further than the next", "far away", "not the leader", "not the leader either"],
)
def test_single_view_change_from_non_leader_does_not_end_view(signer: int, view: int) -> None:
    cluster = PbftCluster(4)
    cluster.drop_messages()
    cluster.handle_event(3, message_event(signer, build_view_change(cluster, signer, view)))
    assert cluster.engine(3).status().view == 0
    assert cluster.engine(3).status().active


def test_leadership_can_be_transferred_only_to_next_leader() -> None:
    cluster = PbftCluster(4)
    cluster.handle_event(0, engine_api.HandOver(NodeId(2)))
    cluster.handle_event(1, engine_api.HandOver())
    assert [cluster.engine(node).status().view for node in (0, 1)] == [0, 0]
    assert cluster.validators[NodeId(0)].traces.count("transfer-refused") == 1
    cluster.handle_event(0, engine_api.HandOver(NodeId(1)))
    assert cluster.engine(0).status().view == 1
