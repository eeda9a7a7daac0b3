"""Tests for changing the validator set while payments continue. The pipeline drains at the epoch
boundary, and no validator signs for the wrong epoch.
"""

import pytest
from msgspec.structs import replace

from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD
from tallystick.consensus.pbft.messages import Proposal, StatusReport, ViewChange
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import decode_block
from tallystick.node.core.messages import BlocksRequest, Held
from tallystick.node.core.non_voter import NonVoterEngine
from tallystick.node.core.replica import Replica
from tallystick.node.core.sync.catch_up import REQUEST_DELAY_MS
from tests.unit.node.core.epoch_network import (
    NEW_NODE,
    SPARE,
    EpochNetwork,
    settle_transaction,
    summarize_blocks,
)
from tests.unit.node.core.replica_network import STEADY


def test_spare_replaces_validator_and_payments_continue() -> None:
    replicas = EpochNetwork()
    settle_transaction(replicas, 0, replicas.issue())
    closing_height = settle_transaction(replicas, 2, replicas.build_spare_activation())
    replicas.advance_time(500)
    assert replicas.epochs_by_node() == dict.fromkeys((0, 1, 2, 3, SPARE, NEW_NODE), 1)
    assert [replicas.get_replica(node).is_voter for node in (0, 1, 2, 3, SPARE, NEW_NODE)] == [
        True,
        False,
        True,
        True,
        True,
        False,
    ]
    replicas.sent.clear()
    payment_heights = [
        settle_transaction(replicas, node, replicas.pay()) for node in (0, 2, 3, SPARE)
    ]
    assert min(payment_heights) > closing_height
    assert {vote.epoch for vote in replicas.sent_votes(SPARE)} == {1}
    assert not replicas.sent_consensus_messages(1)
    assert not replicas.sent_consensus_messages(NEW_NODE)
    replicas.advance_time(500)
    assert replicas.is_in_sync()
    assert replicas.balance(NEW_NODE, 1) == 40


def test_removed_validator_never_signs_again() -> None:
    replicas = EpochNetwork()
    settle_transaction(replicas, 2, replicas.build_spare_activation())
    replicas.advance_time(500)
    guard = replicas.get_node(1).guard.read()
    replicas.sent.clear()
    settle_transaction(replicas, 0, replicas.issue())
    assert "rejoin under a spare id" in replicas.get_replica(1).status().waiting.unblocks
    replicas.crash(1)
    replicas.start(1)
    replicas.run_until_idle()
    settle_transaction(replicas, 0, replicas.pay())
    replicas.advance_time(2_000)
    assert not replicas.sent_consensus_messages(1)
    assert not [message for message in replicas.sent_body_messages(1) if isinstance(message, Held)]
    assert replicas.get_node(1).guard.read() == guard
    assert isinstance(replicas.get_replica(1)._engine, NonVoterEngine)
    assert (
        "an epoch whose validator set" in replicas.get_replica(NEW_NODE).status().waiting.unblocks
    )
    assert replicas.is_in_sync()


def test_non_voter_refuses_transactions_as_not_ready() -> None:
    replicas = EpochNetwork()
    response = replicas.submit_one(SPARE, replicas.issue())
    assert (response.state, response.reason) == ("refused", RejectReason.NOT_READY)
    assert not replicas.get_replica(SPARE).has_capacity
    assert (
        "an epoch whose validator set includes member 7"
        in replicas.get_replica(SPARE).status().waiting_for
    )


def test_governor_removes_and_adds_validators() -> None:
    replicas = EpochNetwork()
    settle_transaction(replicas, 1, replicas.change((3,), (NEW_NODE,)))
    replicas.advance_time(500)
    assert replicas.get_replica(0).ledger.members.ids == (0, 1, 2, NEW_NODE)
    settle_transaction(replicas, NEW_NODE, replicas.issue())
    assert replicas.sent_votes(NEW_NODE)
    settle_transaction(replicas, NEW_NODE, replicas.build_spare_activation())
    replicas.advance_time(500)
    assert replicas.get_replica(NEW_NODE).ledger.members.ids == (0, 2, SPARE, NEW_NODE)
    assert settle_transaction(replicas, SPARE, replicas.pay())
    summaries = summarize_blocks(replicas.get_replica(0).ledger)
    assert [epoch for _, epoch, _ in summaries] == sorted(epoch for _, epoch, _ in summaries)
    assert [closes for _, _, closes in summaries].count(True) == 2
    assert summaries[-1][1] == 2


@pytest.mark.parametrize("pipeline", [1, 2, 8])
def test_full_pipeline_drains_before_next_epoch(pipeline: int) -> None:
    """P18: the old epoch never proposes or votes for a block above its closing block."""
    replicas = EpochNetwork(replace(STEADY, pipeline=pipeline, block_transactions_max=2))
    settle_transaction(replicas, 0, replicas.issue())
    earlier_payments = [replicas.pay() for _ in range(20)]
    tokens = [
        replicas.submit(node, raw)
        for node, raw in zip((0, 1, 2, 3) * 5, earlier_payments, strict=True)
    ]
    raws = [replicas.pay() for _ in range(10)]
    token = replicas.submit(
        0, *raws, replicas.build_spare_activation(), *[replicas.pay() for _ in range(10)]
    )
    replicas.advance_time(1_000)
    assert all(
        response.state == "final"
        for submitted_token in (*tokens, token)
        for response in replicas.replies[submitted_token]
    )
    summaries = summarize_blocks(replicas.get_replica(2).ledger)
    (closing_height,) = [height for height, _, closes in summaries if closes]
    assert [epoch for _, epoch, _ in summaries] == [0] * closing_height + [1] * (
        len(summaries) - closing_height
    )
    assert len(summaries) > closing_height
    for node in (0, 1, 2, 3, SPARE):
        for vote in replicas.sent_votes(node):
            assert (vote.epoch == 1) == (vote.height > closing_height)
        for message in replicas.sent_consensus_messages(node):
            if isinstance(message, Proposal):
                block = decode_block(message.block)
                assert block is not None
                assert (message.epoch == 1) == (block.height > closing_height)
    assert replicas.is_in_sync()


def test_spare_validator_signs_nothing_before_it_joins() -> None:
    """P27: a spare receives all messages and has its key, but signs nothing until the block that
    activates it is final.
    """
    replicas = EpochNetwork()
    settle_transaction(replicas, 0, replicas.issue())
    replicas.get_node(2).held, replicas.get_node(3).held = [], []
    token = replicas.submit(0, replicas.build_spare_activation())
    replicas.advance_time(150)
    assert token not in replicas.replies
    assert any(isinstance(message, Proposal) for message in replicas.sent_consensus_messages(0))
    for message in (*replicas.sent_consensus_messages(0), *replicas.sent_consensus_messages(1)):
        replicas.deliver_consensus(0, SPARE, message)
    assert not replicas.sent_consensus_messages(SPARE)
    assert not replicas.sent_body_messages(SPARE)
    assert replicas.get_node(SPARE).guard.read() is None
    replicas.resume_disk(2)
    replicas.resume_disk(3)
    replicas.advance_time(500)
    closing_height = replicas.replies[token][0].height or 0
    settle_transaction(replicas, 0, replicas.pay())
    assert replicas.sent_votes(SPARE)
    assert all(
        (vote.epoch, vote.height > closing_height) == (1, True)
        for vote in replicas.sent_votes(SPARE)
    )


def test_only_first_member_change_in_block_applies() -> None:
    replicas = EpochNetwork()
    token = replicas.submit(0, replicas.change((), (NEW_NODE,)), replicas.build_spare_activation())
    replicas.advance_time(500)
    assert [response.state for response in replicas.replies[token]] == ["final", "final"]
    assert set(replicas.epochs_by_node().values()) == {1}
    assert replicas.get_replica(0).ledger.members.ids == (0, 1, 2, 3, NEW_NODE)
    assert settle_transaction(replicas, 0, replicas.build_spare_activation())
    replicas.advance_time(500)
    assert set(replicas.epochs_by_node().values()) == {2}


def test_validator_that_missed_epoch_change_catches_up() -> None:
    replicas = EpochNetwork()
    replicas.cut = {
        (sender, receiver)
        for sender in range(4)
        for receiver in range(4)
        if 3 in (sender, receiver) and sender != receiver
    }
    replicas.cut |= {(3, SPARE), (SPARE, 3)}
    settle_transaction(replicas, 0, replicas.build_spare_activation())
    settle_transaction(replicas, 0, replicas.issue())
    replicas.advance_time(300)
    assert replicas.epochs_by_node()[3] == 0
    replicas.cut = set()
    replicas.advance_time(4_000)
    assert replicas.epochs_by_node()[3] == 1
    replicas.sent.clear()
    settle_transaction(replicas, 3, replicas.pay())
    assert {vote.epoch for vote in replicas.sent_votes(3)} == {1}
    replicas.advance_time(500)
    assert replicas.is_in_sync()


def test_removed_validator_helps_peers_finish_epoch() -> None:
    """Only validator 1 sees the certificate of the block that removes it. The others can no longer
    get it from validator 1 by voting.
    """
    replicas = EpochNetwork(running=(0, 1, 2, 3))
    replicas.cut = {(1, node) for node in (0, 2, 3)}
    # Validators 0, 2 and 3 each need a third COMMIT. With the votes of 1 and 3 dropped, only
    # validator 1 has a quorum.
    replicas.cut |= {(3, 0), (3, 2), (0, 2), (2, 0)}
    replicas.submit(0, replicas.build_spare_activation())
    replicas.advance_time(200)
    replicas.cut = set()
    replicas.advance_time(8_000)
    assert set(replicas.epochs_by_node().values()) == {1}
    assert replicas.is_in_sync()


def test_restart_in_later_epoch_restores_members_and_guard() -> None:
    replicas = EpochNetwork()
    settle_transaction(replicas, 0, replicas.build_spare_activation())
    replicas.advance_time(300)
    for node in (0, SPARE):
        replicas.crash(node)
        replicas.start(node)
        replicas.run_until_idle()
        assert replicas.get_replica(node).ledger.members.ids == (0, 2, 3, SPARE)
        assert replicas.get_replica(node).status().epoch == 1
    settle_transaction(replicas, 2, replicas.issue())
    replicas.advance_time(3_000)
    assert replicas.is_in_sync()
    record = replicas.get_node(SPARE).guard.read()
    assert record is not None
    assert GUARD_RECORD.decode(record).epoch == 1


def test_engine_state_is_reset_at_epoch_change() -> None:
    replicas = EpochNetwork()
    replicas.submit(0, replicas.build_spare_activation())
    closing_heights = [
        height for height, _, closes in summarize_blocks(replicas.get_replica(0).ledger) if closes
    ]
    assert closing_heights
    # Anything ordered since the change belongs to epoch 1. No view or certificate from the old
    # epoch remains.
    for node in (0, 2, 3):
        record = replicas.get_node(node).store.get(schema.ENGINE)
        assert record is None or record != b""
        engine = replicas.get_replica(node)._engine
        assert engine.status().view == 0


def test_later_epoch_message_triggers_block_request() -> None:
    replicas = EpochNetwork(running=(2,))
    future_status = StatusReport(Epoch(5), View(0), True, Height(9))
    replicas.deliver_consensus(0, 2, future_status)
    assert not [
        message
        for message in replicas.sent_catch_up_messages(2)
        if isinstance(message, BlocksRequest)
    ]
    replicas.advance_time(150)
    assert not [
        message
        for message in replicas.sent_catch_up_messages(2)
        if isinstance(message, BlocksRequest)
    ]  # no peer is running
    replicas.start(0)
    replicas.run_until_idle()
    for _ in range(50):
        replicas.deliver_consensus(0, 2, future_status)
    replicas.advance_time(999)
    requests = [
        message
        for message in replicas.sent_catch_up_messages(2)
        if isinstance(message, BlocksRequest)
    ]
    assert 1 <= len(requests) <= 2
    assert not replicas.get_replica(2).catch_up.is_behind


def test_unanswered_speculative_block_request_does_not_delay_catch_up() -> None:
    replicas = EpochNetwork(running=(2,))
    catch_up, peers = replicas.get_replica(2).catch_up, [NodeId(node) for node in (0, 1, 3)]
    catch_up.on_peer_ahead(NodeId(3), replicas.now_ms)
    now_ms = replicas.now_ms + REQUEST_DELAY_MS
    request = catch_up.next_request(now_ms, peers)
    assert request is not None
    assert request[0] == 3
    vote = CertVote(NodeId(0), bytes(64))
    missing_certificate = Certificate(
        2, Epoch(0), View(0), Height(5), Link(b"\x05" * 32), Link(bytes(32)), (vote,)
    )
    catch_up.set_target(missing_certificate, now_ms)
    assert catch_up.next_request(now_ms + REQUEST_DELAY_MS, peers) is not None
    assert catch_up.next_request(now_ms + 2 * REQUEST_DELAY_MS, peers) is None


def test_old_epoch_votes_and_view_changes_are_ignored() -> None:
    replicas = EpochNetwork()
    settle_transaction(replicas, 0, replicas.build_spare_activation())
    replicas.advance_time(300)
    old_votes = [vote for vote in replicas.sent_votes(1) if vote.epoch == 0]
    assert old_votes
    status_before = replicas.get_replica(0).status()
    for vote in old_votes:
        replicas.deliver_consensus(1, 0, vote)
        replicas.deliver_consensus(2, 0, vote)
    for sender in (2, 3):
        replicas.deliver_consensus(
            sender, 0, ViewChange(Epoch(0), View(9), NodeId(sender), None, bytes(64))
        )
    status_after = replicas.get_replica(0).status()
    assert (status_after.view, status_after.height, status_after.in_flight) == (
        status_before.view,
        status_before.height,
        0,
    )
    assert isinstance(replicas.get_replica(0), Replica)
