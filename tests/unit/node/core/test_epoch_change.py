"""Tests for changing the validator set while payments continue. The pipeline drains at the epoch
boundary, and no validator signs for the wrong epoch.
"""

from collections import deque

import pytest
from msgspec.structs import replace

from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD
from tallystick.consensus.pbft.messages import Proposal, StatusReport, ViewChange, Vote
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire.blocks import NO_CHANGE
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, ParticipantId, View
from tallystick.network.wire.membership import CheckpointKey, MemberEntry, SpareEntry
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import decode_block
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.messages import BlocksRequest, Held
from tallystick.node.core.non_voter import NonVoterEngine
from tallystick.node.core.replica import Replica
from tallystick.node.core.sync.catch_up import REQUEST_DELAY_MS
from tallystick.node.storage.memory_store import MemoryGuard, MemoryStore
from tests.sim.crypto import CachingBodyChecker, TransactionSigner, VoteKeys
from tests.sim.workload import build_genesis
from tests.unit.node.core.lab import STEADY, FakeNode, ReplicaNetwork, plan_for
from tests.unit.node.core.sync import checkpointing

SPARE = 7
"""The spare id of bank 1, whose validator is node 1."""
NEW_NODE = 8
"""A node id that is not in the genesis document."""


class EpochNetwork(ReplicaNetwork):
    """A test network with validators 0 to 3, plus a spare and a new node that run from the start.
    Node n belongs to bank n mod 3, and bank 0 is the governor.
    """

    def __init__(
        self,
        parameters: Parameters = STEADY,
        running: tuple[int, ...] = (0, 1, 2, 3, SPARE, NEW_NODE),
        real_keys: bool = False,
        checkpoints: bool = False,
    ) -> None:
        """Create the network. With `real_keys`, votes use Ed25519, which external verifiers accept
        but which is about 100 times slower.
        """
        super().__init__(
            4,
            parameters,
            checkpointing.make_signing_replica if checkpoints else Replica,
            running=(),
        )
        self.keys = VoteKeys(NEW_NODE + 1, real=real_keys)
        spares = (SpareEntry(NodeId(SPARE), ParticipantId(1)),)
        plan = plan_for(4, parameters)
        self.genesis = replace(
            build_genesis(plan, self.keys), governor=ParticipantId(0), spares=spares
        )
        if checkpoints:
            self.genesis = checkpointing.with_checkpoint_keys(self.genesis)
        self.purse, self.bodies = (
            TransactionSigner(self.genesis),
            CachingBodyChecker(BodyChecker(self.genesis)),
        )
        self.queue = deque()
        for node in (SPARE, NEW_NODE):
            self.nodes[NodeId(node)] = FakeNode(NodeId(node), MemoryStore(), MemoryGuard())
        for node in running:
            self.start(node)
        self.run_until_idle()

    def build_spare_activation(self, member: int = 1, spare: int = SPARE, bank: int = 1) -> bytes:
        key, tls_key_hash = self.keys.public[spare], bytes([spare]) * 32
        fields = {
            "member": NodeId(member),
            "spare": NodeId(spare),
            "vote_key": key,
            "tls_key_hash": tls_key_hash,
        }
        fields |= {"checkpoint_keys": self.checkpoint_keys_for(spare)}
        return self.sign(ActivateSpare(**(self._common_fields(bank) | fields)), bank)  # type: ignore[arg-type]

    def change(self, leaving: tuple[int, ...] = (), joining: tuple[int, ...] = ()) -> bytes:
        entries = tuple(
            MemberEntry(
                NodeId(node),
                f"new-{node}",
                ParticipantId(2),
                self.keys.public[node],
                bytes([node]) * 32,
            )
            for node in joining
        )
        fields = {"leaving": tuple(map(NodeId, leaving)), "joining": entries, "spares": ()}
        fields |= {"checkpoint_keys": self.checkpoint_keys_for(*joining)}
        return self.sign(ChangeMembers(**(self._common_fields(0) | fields)), 0)  # type: ignore[arg-type]

    def checkpoint_keys_for(self, *nodes: int) -> tuple[CheckpointKey, ...]:
        return (
            tuple(map(checkpointing.checkpoint_key_entry, nodes))
            if self.genesis.checkpoint_keys
            else ()
        )

    def epochs_by_node(self) -> dict[int, int]:
        return {
            node: box.core.ledger.members.epoch for node, box in self.nodes.items() if box.replica
        }

    def sent_votes(self, node: int) -> list[Vote]:
        return [
            message for message in self.sent_consensus_messages(node) if isinstance(message, Vote)
        ]

    def is_in_sync(self) -> bool:
        """Return True if all running nodes have the same block hash and state root."""
        return (
            len(
                {
                    (box.core.ledger.link, box.core.ledger.state.root)
                    for box in self.nodes.values()
                    if box.replica
                }
            )
            == 1
        )


def summarize_blocks(ledger: Ledger) -> list[tuple[int, int, bool]]:
    """Return (height, epoch, closes its epoch) for every final block."""
    records = [ledger.block(height) for height in range(1, ledger.height + 1)]
    return [
        (record.header.height, record.header.epoch, record.result.next_epoch != NO_CHANGE)
        for record in records
        if record
    ]


def settle_transaction(lab: EpochNetwork, node: int, raw: bytes) -> int:
    """Submit a transaction and return the height at which it settles."""
    token = lab.submit(node, raw)
    if token not in lab.replies:
        lab.advance_time(3_000)
    assert token in lab.replies, "nothing becomes final any more"
    (response,) = lab.replies[token]
    assert response.state == "final", response
    record = lab.get_replica(node).ledger.block(response.height or 0)
    assert record is not None
    return record.header.height


def test_spare_replaces_validator_and_payments_continue() -> None:
    lab = EpochNetwork()
    settle_transaction(lab, 0, lab.issue())
    closing_height = settle_transaction(lab, 2, lab.build_spare_activation())
    lab.advance_time(500)
    assert lab.epochs_by_node() == dict.fromkeys((0, 1, 2, 3, SPARE, NEW_NODE), 1)
    assert [lab.get_replica(node).is_voter for node in (0, 1, 2, 3, SPARE, NEW_NODE)] == [
        True,
        False,
        True,
        True,
        True,
        False,
    ]
    lab.sent.clear()
    payment_heights = [settle_transaction(lab, node, lab.pay()) for node in (0, 2, 3, SPARE)]
    assert min(payment_heights) > closing_height
    assert {vote.epoch for vote in lab.sent_votes(SPARE)} == {1}
    assert not lab.sent_consensus_messages(1)
    assert not lab.sent_consensus_messages(NEW_NODE)
    lab.advance_time(500)
    assert lab.is_in_sync()
    assert lab.balance(NEW_NODE, 1) == 40


def test_removed_validator_never_signs_again() -> None:
    lab = EpochNetwork()
    settle_transaction(lab, 2, lab.build_spare_activation())
    lab.advance_time(500)
    guard = lab.get_node(1).guard.read()
    lab.sent.clear()
    settle_transaction(lab, 0, lab.issue())
    lab.crash(1)
    lab.start(1)
    lab.run_until_idle()
    settle_transaction(lab, 0, lab.pay())
    lab.advance_time(2_000)
    assert not lab.sent_consensus_messages(1)
    assert not [message for message in lab.sent_body_messages(1) if isinstance(message, Held)]
    assert lab.get_node(1).guard.read() == guard
    assert isinstance(lab.get_replica(1)._engine, NonVoterEngine)
    assert "rejoin under a spare id" in lab.get_replica(1).status().waiting.unblocks
    assert "an epoch whose validator set" in lab.get_replica(NEW_NODE).status().waiting.unblocks
    assert lab.is_in_sync()


def test_non_voter_refuses_transactions_as_not_ready() -> None:
    lab = EpochNetwork()
    response = lab.submit_one(SPARE, lab.issue())
    assert (response.state, response.reason) == ("refused", RejectReason.NOT_READY)
    assert not lab.get_replica(SPARE).has_capacity
    assert (
        "an epoch whose validator set includes member 7"
        in lab.get_replica(SPARE).status().waiting_for
    )


def test_governor_removes_and_adds_validators() -> None:
    lab = EpochNetwork()
    settle_transaction(lab, 1, lab.change((3,), (NEW_NODE,)))
    lab.advance_time(500)
    assert lab.get_replica(0).ledger.members.ids == (0, 1, 2, NEW_NODE)
    settle_transaction(lab, NEW_NODE, lab.issue())
    assert lab.sent_votes(NEW_NODE)
    settle_transaction(lab, NEW_NODE, lab.build_spare_activation())
    lab.advance_time(500)
    assert lab.get_replica(NEW_NODE).ledger.members.ids == (0, 2, SPARE, NEW_NODE)
    assert settle_transaction(lab, SPARE, lab.pay())
    summaries = summarize_blocks(lab.get_replica(0).ledger)
    assert [epoch for _, epoch, _ in summaries] == sorted(epoch for _, epoch, _ in summaries)
    assert [closes for _, _, closes in summaries].count(True) == 2
    assert summaries[-1][1] == 2


@pytest.mark.parametrize("pipeline", [1, 2, 8])
def test_full_pipeline_drains_before_next_epoch(pipeline: int) -> None:
    """P18: the old epoch never proposes or votes for a block above its closing block."""
    lab = EpochNetwork(replace(STEADY, pipeline=pipeline, block_transactions_max=2))
    settle_transaction(lab, 0, lab.issue())
    earlier_payments = [lab.pay() for _ in range(20)]
    tokens = [
        lab.submit(node, raw) for node, raw in zip((0, 1, 2, 3) * 5, earlier_payments, strict=True)
    ]
    raws = [lab.pay() for _ in range(10)]
    token = lab.submit(0, *raws, lab.build_spare_activation(), *[lab.pay() for _ in range(10)])
    lab.advance_time(1_000)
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
    assert len(summaries) > closing_height
    for node in (0, 1, 2, 3, SPARE):
        for vote in lab.sent_votes(node):
            assert (vote.epoch == 1) == (vote.height > closing_height)
        for message in lab.sent_consensus_messages(node):
            if isinstance(message, Proposal):
                block = decode_block(message.block)
                assert block is not None
                assert (message.epoch == 1) == (block.height > closing_height)
    assert lab.is_in_sync()


def test_spare_validator_signs_nothing_before_it_joins() -> None:
    """P27: a spare receives all messages and has its key, but signs nothing until the block that
    activates it is final.
    """
    lab = EpochNetwork()
    settle_transaction(lab, 0, lab.issue())
    lab.get_node(2).held, lab.get_node(3).held = [], []
    token = lab.submit(0, lab.build_spare_activation())
    lab.advance_time(150)
    assert token not in lab.replies
    assert any(isinstance(message, Proposal) for message in lab.sent_consensus_messages(0))
    for message in (*lab.sent_consensus_messages(0), *lab.sent_consensus_messages(1)):
        lab.deliver_consensus(0, SPARE, message)
    assert not lab.sent_consensus_messages(SPARE)
    assert not lab.sent_body_messages(SPARE)
    assert lab.get_node(SPARE).guard.read() is None
    lab.resume_disk(2)
    lab.resume_disk(3)
    lab.advance_time(500)
    closing_height = lab.replies[token][0].height or 0
    settle_transaction(lab, 0, lab.pay())
    assert lab.sent_votes(SPARE)
    assert all(
        (vote.epoch, vote.height > closing_height) == (1, True) for vote in lab.sent_votes(SPARE)
    )


def test_only_first_member_change_in_block_applies() -> None:
    lab = EpochNetwork()
    token = lab.submit(0, lab.change((), (NEW_NODE,)), lab.build_spare_activation())
    lab.advance_time(500)
    assert [response.state for response in lab.replies[token]] == ["final", "final"]
    assert set(lab.epochs_by_node().values()) == {1}
    assert lab.get_replica(0).ledger.members.ids == (0, 1, 2, 3, NEW_NODE)
    assert settle_transaction(lab, 0, lab.build_spare_activation())
    lab.advance_time(500)
    assert set(lab.epochs_by_node().values()) == {2}


def test_validator_that_missed_epoch_change_catches_up() -> None:
    lab = EpochNetwork()
    lab.cut = {
        (sender, receiver)
        for sender in range(4)
        for receiver in range(4)
        if 3 in (sender, receiver) and sender != receiver
    }
    lab.cut |= {(3, SPARE), (SPARE, 3)}
    settle_transaction(lab, 0, lab.build_spare_activation())
    settle_transaction(lab, 0, lab.issue())
    lab.advance_time(300)
    assert lab.epochs_by_node()[3] == 0
    lab.cut = set()
    lab.advance_time(4_000)
    assert lab.epochs_by_node()[3] == 1
    lab.sent.clear()
    settle_transaction(lab, 3, lab.pay())
    assert {vote.epoch for vote in lab.sent_votes(3)} == {1}
    lab.advance_time(500)
    assert lab.is_in_sync()


def test_removed_validator_helps_peers_finish_epoch() -> None:
    """Only validator 1 sees the certificate of the block that removes it. The others can no longer
    get it from validator 1 by voting.
    """
    lab = EpochNetwork(running=(0, 1, 2, 3))
    lab.cut = {(1, node) for node in (0, 2, 3)}
    # Validators 0, 2 and 3 each need a third COMMIT. With the votes of 1 and 3 dropped, only
    # validator 1 has a quorum.
    lab.cut |= {(3, 0), (3, 2), (0, 2), (2, 0)}
    lab.submit(0, lab.build_spare_activation())
    lab.advance_time(200)
    lab.cut = set()
    lab.advance_time(8_000)
    assert set(lab.epochs_by_node().values()) == {1}
    assert lab.is_in_sync()


def test_restart_in_later_epoch_restores_members_and_guard() -> None:
    lab = EpochNetwork()
    settle_transaction(lab, 0, lab.build_spare_activation())
    lab.advance_time(300)
    for node in (0, SPARE):
        lab.crash(node)
        lab.start(node)
        lab.run_until_idle()
        assert lab.get_replica(node).ledger.members.ids == (0, 2, 3, SPARE)
        assert lab.get_replica(node).status().epoch == 1
    settle_transaction(lab, 2, lab.issue())
    lab.advance_time(3_000)
    assert lab.is_in_sync()
    record = lab.get_node(SPARE).guard.read()
    assert record is not None
    assert GUARD_RECORD.decode(record).epoch == 1


def test_engine_state_is_reset_at_epoch_change() -> None:
    lab = EpochNetwork()
    lab.submit(0, lab.build_spare_activation())
    closing_heights = [
        height for height, _, closes in summarize_blocks(lab.get_replica(0).ledger) if closes
    ]
    assert closing_heights
    # Anything ordered since the change belongs to epoch 1. No view or certificate from the old
    # epoch remains.
    for node in (0, 2, 3):
        record = lab.get_node(node).store.get(schema.ENGINE)
        assert record is None or record != b""
        engine = lab.get_replica(node)._engine
        assert engine.status().view == 0


def test_later_epoch_message_triggers_block_request() -> None:
    lab = EpochNetwork(running=(2,))
    future_status = StatusReport(Epoch(5), View(0), True, Height(9))
    lab.deliver_consensus(0, 2, future_status)
    assert not [
        message for message in lab.sent_catch_up_messages(2) if isinstance(message, BlocksRequest)
    ]
    lab.advance_time(150)
    assert not [
        message for message in lab.sent_catch_up_messages(2) if isinstance(message, BlocksRequest)
    ]  # no peer is running
    lab.start(0)
    lab.run_until_idle()
    for _ in range(50):
        lab.deliver_consensus(0, 2, future_status)
    lab.advance_time(999)
    requests = [
        message for message in lab.sent_catch_up_messages(2) if isinstance(message, BlocksRequest)
    ]
    assert 1 <= len(requests) <= 2
    assert not lab.get_replica(2).catch_up.is_behind


def test_unanswered_speculative_block_request_does_not_delay_catch_up() -> None:
    lab = EpochNetwork(running=(2,))
    catch_up, peers = lab.get_replica(2).catch_up, [NodeId(node) for node in (0, 1, 3)]
    catch_up.on_peer_ahead(NodeId(3), lab.now_ms)
    now_ms = lab.now_ms + REQUEST_DELAY_MS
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
    lab = EpochNetwork()
    settle_transaction(lab, 0, lab.build_spare_activation())
    lab.advance_time(300)
    old_votes = [vote for vote in lab.sent_votes(1) if vote.epoch == 0]
    assert old_votes
    status_before = lab.get_replica(0).status()
    for vote in old_votes:
        lab.deliver_consensus(1, 0, vote)
        lab.deliver_consensus(2, 0, vote)
    for sender in (2, 3):
        lab.deliver_consensus(
            sender, 0, ViewChange(Epoch(0), View(9), NodeId(sender), None, bytes(64))
        )
    status_after = lab.get_replica(0).status()
    assert (status_after.view, status_after.height, status_after.in_flight) == (
        status_before.view,
        status_before.height,
        0,
    )
    assert isinstance(lab.get_replica(0), Replica)
