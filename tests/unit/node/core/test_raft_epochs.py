"""Tests for validator set changes on full Raft replicas. The pipeline drains at the boundary as in
PBFT, and receipts have the assurance level CFT.
"""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from tallystick.consensus.raft import Raft
from tallystick.consensus.raft.messages import MESSAGE, AppendEntries, Countersignature, Message
from tallystick.network.proofs import trust, verifier
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.genesis import Genesis
from tallystick.node.core.non_voter import NonVoterEngine
from tests.sim.crypto import VoteKeys
from tests.sim.plan import Plan
from tests.sim.workload import build_genesis
from tests.unit.node.core import epoch_network
from tests.unit.node.core.epoch_network import (
    NEW_NODE,
    SPARE,
    EpochNetwork,
    settle_transaction,
    summarize_blocks,
)


@pytest.fixture
def replicas() -> EpochNetwork:
    def make_raft_genesis(plan: Plan, keys: VoteKeys) -> Genesis:
        return replace(build_genesis(plan, keys), engine="raft")

    with patch.object(epoch_network, "build_genesis", make_raft_genesis):
        replicas = EpochNetwork()
    replicas.advance_time(3_000)
    return replicas


def sent_messages(replicas: EpochNetwork, node: int) -> list[Message]:
    return [
        MESSAGE.decode(frame[1:])
        for sender, _, frame in replicas.sent
        if sender == node and frame[0] == Channel.CONSENSUS
    ]


def sent_countersignatures(replicas: EpochNetwork, node: int) -> list[Countersignature]:
    return [
        message
        for message in sent_messages(replicas, node)
        if isinstance(message, Countersignature)
    ]


def leader(replicas: EpochNetwork) -> int:
    (leader_id,) = {
        box.core._engine.status().leader
        for box in replicas.nodes.values()
        if box.replica and box.core.is_voter
    }
    return leader_id


def test_spare_replaces_validator_and_payments_continue(replicas: EpochNetwork) -> None:
    settle_transaction(replicas, 0, replicas.issue())
    closing_height = settle_transaction(replicas, 2, replicas.build_spare_activation())
    replicas.advance_time(3_000)
    assert replicas.epochs_by_node() == dict.fromkeys((0, 1, 2, 3, SPARE, NEW_NODE), 1)
    assert [replicas.get_replica(node).is_voter for node in (0, 1, 2, 3, SPARE, NEW_NODE)] == [
        True,
        False,
        True,
        True,
        True,
        False,
    ]
    assert isinstance(replicas.get_replica(SPARE)._engine, Raft)
    assert isinstance(replicas.get_replica(1)._engine, NonVoterEngine)
    replicas.sent.clear()
    payment_heights = [
        settle_transaction(replicas, node, replicas.pay()) for node in (0, 2, 3, SPARE)
    ]
    assert min(payment_heights) > closing_height
    assert {vote.epoch for vote in sent_countersignatures(replicas, SPARE)} == {1}
    assert not sent_messages(replicas, 1)
    assert not sent_messages(replicas, NEW_NODE)
    replicas.advance_time(500)
    assert replicas.is_in_sync()
    assert replicas.balance(NEW_NODE, 1) == 40


def test_validators_sign_only_for_their_own_epoch(replicas: EpochNetwork) -> None:
    """P18, P27: the old validator set never signs above the closing block, and the new set never
    signs at or below it.
    """
    settle_transaction(replicas, 0, replicas.issue())
    tokens = [replicas.submit(node, replicas.pay()) for node in (0, 1, 2, 3)]
    token = replicas.submit(
        0,
        *[replicas.pay() for _ in range(10)],
        replicas.build_spare_activation(),
        *[replicas.pay() for _ in range(10)],
    )
    replicas.advance_time(4_000)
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
    for node in (0, 1, 2, 3, SPARE, NEW_NODE):
        for message in sent_messages(replicas, node):
            if isinstance(message, Countersignature):
                assert (message.epoch == 1) == (message.height > closing_height)
                assert node != NEW_NODE
            if isinstance(message, AppendEntries) and message.entries:
                last_height = message.prev_height + len(message.entries)
                assert (message.epoch == 1) == (last_height > closing_height)
    assert {vote.epoch for vote in sent_countersignatures(replicas, 1)} == {0}
    assert replicas.is_in_sync()


def test_next_epoch_elects_new_leader_after_removal(replicas: EpochNetwork) -> None:
    settle_transaction(replicas, 0, replicas.issue())
    old_leader = leader(replicas)
    transaction = (
        replicas.build_spare_activation()
        if old_leader == 1
        else replicas.change((old_leader,), (NEW_NODE,))
    )
    settle_transaction(replicas, (old_leader + 1) % 4, transaction)
    replicas.advance_time(3_000)
    assert leader(replicas) != old_leader
    assert not replicas.get_replica(old_leader).is_voter
    settle_transaction(replicas, leader(replicas), replicas.pay())
    replicas.advance_time(1_000)
    assert replicas.is_in_sync()


def test_closing_block_survives_leader_crash(replicas: EpochNetwork) -> None:
    """The leader crashes when a majority has the block but no node has a certificate. The next
    leader appends the same block again.
    """
    settle_transaction(replicas, 0, replicas.issue())
    old_leader = leader(replicas)
    others = [node for node in range(4) if node != old_leader]
    replicas.cut = {(sender, receiver) for sender in others for receiver in others}
    for node in others:
        replicas.get_node(node).held = []
    token = replicas.submit(
        others[0],
        replicas.build_spare_activation()
        if old_leader != 1
        else replicas.change((1,), (NEW_NODE,)),
    )
    replicas.submit(old_leader, replicas.pay(old_leader % 3))
    replicas.advance_time(300)
    replicas.crash(old_leader)
    replicas.cut = set()
    for node in others:
        replicas.resume_disk(node)
    replicas.advance_time(8_000)
    assert [response.state for response in replicas.replies[token]] == ["final"]
    assert {replicas.epochs_by_node()[node] for node in others} == {1}
    if old_leader == 1:
        return  # it was removed while down, so peers refuse it and it cannot catch up
    replicas.start(old_leader)
    replicas.advance_time(5_000)
    assert set(replicas.epochs_by_node().values()) == {1}
    assert replicas.is_in_sync()


def test_network_shrinks_to_one_validator_and_grows_again(replicas: EpochNetwork) -> None:
    """Raft supports 1 to 64 validators, so networks of two and three are valid too."""
    settle_transaction(replicas, 0, replicas.issue())
    for leaving, joining, expected_ids in (
        ((3,), (), (0, 1, 2)),
        ((1,), (), (0, 2)),
        ((0,), (), (2,)),
        ((), (NEW_NODE,), (2, NEW_NODE)),
    ):
        settle_transaction(replicas, 2, replicas.change(leaving, joining))
        replicas.advance_time(3_000)
        members = replicas.get_replica(2).ledger.members
        assert members.ids == expected_ids
        assert members.quorum == len(expected_ids) // 2 + 1
        settle_transaction(replicas, 2, replicas.pay())
    replicas.advance_time(1_000)
    assert set(replicas.epochs_by_node().values()) == {4}
    assert replicas.is_in_sync()


def test_validator_that_missed_epoch_change_catches_up(replicas: EpochNetwork) -> None:
    settle_transaction(replicas, 0, replicas.issue())
    isolated_node = next(node for node in (3, 2, 0) if node != leader(replicas))
    replicas.cut = {
        pair
        for node in (0, 1, 2, 3, SPARE, NEW_NODE)
        for pair in ((isolated_node, node), (node, isolated_node))
    }
    settle_transaction(replicas, leader(replicas), replicas.build_spare_activation())
    replicas.advance_time(3_000)
    settle_transaction(replicas, leader(replicas), replicas.pay()) if replicas.get_replica(
        isolated_node
    ).ledger.members.epoch else None
    assert replicas.epochs_by_node()[isolated_node] == 0
    replicas.cut = set()
    replicas.advance_time(5_000)
    assert replicas.epochs_by_node()[isolated_node] == 1
    replicas.sent.clear()
    settle_transaction(replicas, isolated_node, replicas.pay())
    assert {vote.epoch for vote in sent_countersignatures(replicas, isolated_node)} == {1}


def test_restart_in_later_epoch_restores_members(replicas: EpochNetwork) -> None:
    settle_transaction(replicas, 0, replicas.issue())
    settle_transaction(replicas, 0, replicas.build_spare_activation())
    replicas.advance_time(3_000)
    for node in (0, 2, 3, SPARE):
        replicas.crash(node)
    for node in (0, 2, 3, SPARE):
        replicas.start(node)
    replicas.run_until_idle()
    replicas.advance_time(3_000)
    assert replicas.get_replica(SPARE).ledger.members.ids == (0, 2, 3, SPARE)
    settle_transaction(replicas, SPARE, replicas.pay())
    replicas.advance_time(3_000)
    assert replicas.is_in_sync()


def test_receipts_of_every_epoch_verify_as_crash_fault_tolerant(
    replicas: EpochNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    settle_transaction(replicas, 0, replicas.issue())
    settle_transaction(replicas, 2, replicas.build_spare_activation())
    replicas.advance_time(3_000)
    settle_transaction(replicas, 2, replicas.change((3,), (NEW_NODE,)))
    replicas.advance_time(3_000)
    last_height = settle_transaction(replicas, NEW_NODE, replicas.pay())
    monkeypatch.setattr(trust, "verify_vote", replicas.keys.verify)
    epochs = set()
    for height in range(1, last_height + 1):
        record = replicas.get_replica(NEW_NODE).ledger.block(height)
        assert record is not None
        epochs.add(record.header.epoch)
        for index in range(len(record.bodies)):
            receipt = replicas.get_replica(NEW_NODE).reader.receipt(height, index)
            verdict = verifier.verify_receipt(receipt, replicas.genesis)
            assert verdict.ok, verdict
            assert verdict.assurance == "CFT"
            block = receipt.block
            short_certificate = replace(block.certificate, votes=block.certificate.votes[:-1])
            forged = replace(receipt, block=replace(block, certificate=short_certificate))
            assert not verifier.verify_receipt(forged, replicas.genesis).ok
    assert epochs == {0, 1, 2}


def test_validator_removed_while_down_learns_of_removal(
    replicas: EpochNetwork,
) -> None:
    settle_transaction(replicas, 0, replicas.issue())
    replicas.crash(1)
    replicas.advance_time(3_000)
    settle_transaction(replicas, 0, replicas.build_spare_activation())
    replicas.advance_time(3_000)
    settle_transaction(replicas, 0, replicas.pay())
    replicas.start(1)
    replicas.run_until_idle()
    replicas.advance_time(5_000)
    assert replicas.epochs_by_node()[1] == 1
    assert isinstance(replicas.get_replica(1)._engine, NonVoterEngine)
    assert replicas.is_in_sync()
