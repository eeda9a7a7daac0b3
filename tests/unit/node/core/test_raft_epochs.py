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
from tests.unit.node.core import test_epoch_change as pbft
from tests.unit.node.core.test_epoch_change import (
    NEW_NODE,
    SPARE,
    EpochNetwork,
    settle_transaction,
    summarize_blocks,
)


@pytest.fixture
def lab() -> EpochNetwork:
    def make_raft_genesis(plan: Plan, keys: VoteKeys) -> Genesis:
        return replace(build_genesis(plan, keys), engine="raft")

    with patch.object(pbft, "build_genesis", make_raft_genesis):
        lab = EpochNetwork()
    lab.advance_time(3_000)
    return lab


def sent_messages(lab: EpochNetwork, node: int) -> list[Message]:
    return [
        MESSAGE.decode(frame[1:])
        for sender, _, frame in lab.sent
        if sender == node and frame[0] == Channel.CONSENSUS
    ]


def sent_countersignatures(lab: EpochNetwork, node: int) -> list[Countersignature]:
    return [
        message for message in sent_messages(lab, node) if isinstance(message, Countersignature)
    ]


def leader(lab: EpochNetwork) -> int:
    (leader_id,) = {
        box.core._engine.status().leader
        for box in lab.nodes.values()
        if box.replica and box.core.is_voter
    }
    return leader_id


def test_spare_replaces_validator_and_payments_continue(lab: EpochNetwork) -> None:
    settle_transaction(lab, 0, lab.issue())
    closing_height = settle_transaction(lab, 2, lab.build_spare_activation())
    lab.advance_time(3_000)
    assert lab.epochs_by_node() == dict.fromkeys((0, 1, 2, 3, SPARE, NEW_NODE), 1)
    assert [lab.get_replica(node).is_voter for node in (0, 1, 2, 3, SPARE, NEW_NODE)] == [
        True,
        False,
        True,
        True,
        True,
        False,
    ]
    assert isinstance(lab.get_replica(SPARE)._engine, Raft)
    assert isinstance(lab.get_replica(1)._engine, NonVoterEngine)
    lab.sent.clear()
    payment_heights = [settle_transaction(lab, node, lab.pay()) for node in (0, 2, 3, SPARE)]
    assert min(payment_heights) > closing_height
    assert {vote.epoch for vote in sent_countersignatures(lab, SPARE)} == {1}
    assert not sent_messages(lab, 1)
    assert not sent_messages(lab, NEW_NODE)
    lab.advance_time(500)
    assert lab.is_in_sync()
    assert lab.balance(NEW_NODE, 1) == 40


def test_validators_sign_only_for_their_own_epoch(lab: EpochNetwork) -> None:
    """P18, P27: the old validator set never signs above the closing block, and the new set never
    signs at or below it.
    """
    settle_transaction(lab, 0, lab.issue())
    tokens = [lab.submit(node, lab.pay()) for node in (0, 1, 2, 3)]
    token = lab.submit(
        0,
        *[lab.pay() for _ in range(10)],
        lab.build_spare_activation(),
        *[lab.pay() for _ in range(10)],
    )
    lab.advance_time(4_000)
    assert all(
        response.state == "final"
        for submitted_token in (*tokens, token)
        for response in lab.replies[submitted_token]
    )
    summaries = summarize_blocks(lab.get_replica(2).ledger)
    (closing_height,) = [height for height, _, closes in summaries if closes]
    assert [epoch for _, epoch, _ in summaries] == [0] * closing_height + [1] * (
        len(summaries) - closing_height
    )
    for node in (0, 1, 2, 3, SPARE, NEW_NODE):
        for message in sent_messages(lab, node):
            if isinstance(message, Countersignature):
                assert (message.epoch == 1) == (message.height > closing_height)
                assert node != NEW_NODE
            if isinstance(message, AppendEntries) and message.entries:
                last_height = message.prev_height + len(message.entries)
                assert (message.epoch == 1) == (last_height > closing_height)
    assert {vote.epoch for vote in sent_countersignatures(lab, 1)} == {0}
    assert lab.is_in_sync()


def test_next_epoch_elects_new_leader_after_removal(lab: EpochNetwork) -> None:
    settle_transaction(lab, 0, lab.issue())
    old_leader = leader(lab)
    transaction = (
        lab.build_spare_activation() if old_leader == 1 else lab.change((old_leader,), (NEW_NODE,))
    )
    settle_transaction(lab, (old_leader + 1) % 4, transaction)
    lab.advance_time(3_000)
    assert leader(lab) != old_leader
    assert not lab.get_replica(old_leader).is_voter
    settle_transaction(lab, leader(lab), lab.pay())
    lab.advance_time(1_000)
    assert lab.is_in_sync()


def test_closing_block_survives_leader_crash(lab: EpochNetwork) -> None:
    """The leader crashes when a majority has the block but no node has a certificate. The next
    leader appends the same block again.
    """
    settle_transaction(lab, 0, lab.issue())
    old_leader = leader(lab)
    others = [node for node in range(4) if node != old_leader]
    lab.cut = {(sender, receiver) for sender in others for receiver in others}
    for node in others:
        lab.get_node(node).held = []
    token = lab.submit(
        others[0],
        lab.build_spare_activation() if old_leader != 1 else lab.change((1,), (NEW_NODE,)),
    )
    lab.submit(old_leader, lab.pay(old_leader % 3))
    lab.advance_time(300)
    lab.crash(old_leader)
    lab.cut = set()
    for node in others:
        lab.resume_disk(node)
    lab.advance_time(8_000)
    assert [response.state for response in lab.replies[token]] == ["final"]
    assert {lab.epochs_by_node()[node] for node in others} == {1}
    if old_leader == 1:
        return  # it was removed while down, so peers refuse it and it cannot catch up
    lab.start(old_leader)
    lab.advance_time(5_000)
    assert set(lab.epochs_by_node().values()) == {1}
    assert lab.is_in_sync()


def test_network_shrinks_to_one_validator_and_grows_again(lab: EpochNetwork) -> None:
    """Raft supports 1 to 64 validators, so networks of two and three are valid too."""
    settle_transaction(lab, 0, lab.issue())
    for leaving, joining, expected_ids in (
        ((3,), (), (0, 1, 2)),
        ((1,), (), (0, 2)),
        ((0,), (), (2,)),
        ((), (NEW_NODE,), (2, NEW_NODE)),
    ):
        settle_transaction(lab, 2, lab.change(leaving, joining))
        lab.advance_time(3_000)
        members = lab.get_replica(2).ledger.members
        assert members.ids == expected_ids
        assert members.quorum == len(expected_ids) // 2 + 1
        settle_transaction(lab, 2, lab.pay())
    lab.advance_time(1_000)
    assert set(lab.epochs_by_node().values()) == {4}
    assert lab.is_in_sync()


def test_validator_that_missed_epoch_change_catches_up(lab: EpochNetwork) -> None:
    settle_transaction(lab, 0, lab.issue())
    isolated_node = next(node for node in (3, 2, 0) if node != leader(lab))
    lab.cut = {
        pair
        for node in (0, 1, 2, 3, SPARE, NEW_NODE)
        for pair in ((isolated_node, node), (node, isolated_node))
    }
    settle_transaction(lab, leader(lab), lab.build_spare_activation())
    lab.advance_time(3_000)
    settle_transaction(lab, leader(lab), lab.pay()) if lab.get_replica(
        isolated_node
    ).ledger.members.epoch else None
    assert lab.epochs_by_node()[isolated_node] == 0
    lab.cut = set()
    lab.advance_time(5_000)
    assert lab.epochs_by_node()[isolated_node] == 1
    lab.sent.clear()
    settle_transaction(lab, isolated_node, lab.pay())
    assert {vote.epoch for vote in sent_countersignatures(lab, isolated_node)} == {1}


def test_restart_in_later_epoch_restores_members(lab: EpochNetwork) -> None:
    settle_transaction(lab, 0, lab.issue())
    settle_transaction(lab, 0, lab.build_spare_activation())
    lab.advance_time(3_000)
    for node in (0, 2, 3, SPARE):
        lab.crash(node)
    for node in (0, 2, 3, SPARE):
        lab.start(node)
    lab.run_until_idle()
    lab.advance_time(3_000)
    assert lab.get_replica(SPARE).ledger.members.ids == (0, 2, 3, SPARE)
    settle_transaction(lab, SPARE, lab.pay())
    lab.advance_time(3_000)
    assert lab.is_in_sync()


def test_receipts_of_every_epoch_verify_as_crash_fault_tolerant(
    lab: EpochNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    settle_transaction(lab, 0, lab.issue())
    settle_transaction(lab, 2, lab.build_spare_activation())
    lab.advance_time(3_000)
    settle_transaction(lab, 2, lab.change((3,), (NEW_NODE,)))
    lab.advance_time(3_000)
    last_height = settle_transaction(lab, NEW_NODE, lab.pay())
    monkeypatch.setattr(trust, "verify_vote", lab.keys.verify)
    epochs = set()
    for height in range(1, last_height + 1):
        record = lab.get_replica(NEW_NODE).ledger.block(height)
        assert record is not None
        epochs.add(record.header.epoch)
        for index in range(len(record.bodies)):
            receipt = lab.get_replica(NEW_NODE).reader.receipt(height, index)
            verdict = verifier.verify_receipt(receipt, lab.genesis)
            assert verdict.ok, verdict
            assert verdict.assurance == "CFT"
            block = receipt.block
            short_certificate = replace(block.certificate, votes=block.certificate.votes[:-1])
            forged = replace(receipt, block=replace(block, certificate=short_certificate))
            assert not verifier.verify_receipt(forged, lab.genesis).ok
    assert epochs == {0, 1, 2}


def test_validator_removed_while_down_learns_of_removal(
    lab: EpochNetwork,
) -> None:
    settle_transaction(lab, 0, lab.issue())
    lab.crash(1)
    lab.advance_time(3_000)
    settle_transaction(lab, 0, lab.build_spare_activation())
    lab.advance_time(3_000)
    settle_transaction(lab, 0, lab.pay())
    lab.start(1)
    lab.run_until_idle()
    lab.advance_time(5_000)
    assert lab.epochs_by_node()[1] == 1
    assert isinstance(lab.get_replica(1)._engine, NonVoterEngine)
    assert lab.is_in_sync()
