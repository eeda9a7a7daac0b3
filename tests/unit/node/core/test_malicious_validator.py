"""Tests that honest validators keep settling after one validator has lied and gone silent."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tallystick.consensus.accountability.double_sign_guard import VIEWS_PER_GENERATION
from tallystick.consensus.pbft.messages import MESSAGE, Disagree, Proposal, Vote
from tallystick.consensus.pbft.state import HEIGHTS_AHEAD_MAX, RECORD
from tallystick.network.proofs.merkle import EMPTY_ROOT, merkle_root
from tallystick.network.wire import bounds
from tallystick.network.wire.frames import Channel, pack
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.network.wire.vote_signing import (
    Phase,
    build_disagree_message,
    build_proposal_message,
)
from tallystick.node.core.events import HandOver, PeerFrame
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import BLOCK_DATA, decode_block, encode_block
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool import pool
from tallystick.node.core.messages import BlockDataResponse, BodiesResponse
from tallystick.node.core.proposals import validation
from tallystick.node.core.sync import catch_up
from tallystick.node.core.sync.block_server import serve_block_range
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork

LEADER = 0

FALSE_LISTS: dict[str, Callable[[list[bytes]], list[bytes]]] = {
    "unrelated": lambda ids: [b"\x07" * 32],
    "reversed": lambda ids: ids[::-1],
    "empty": lambda ids: [],
    "root alone": lambda ids: [merkle_root(ids)],
    "last pair abridged": lambda ids: [*ids[:2], merkle_root(ids[2:])],
}


class InterceptedNetwork(ReplicaNetwork):
    """A network in which `intercept(sender, receiver, message)` may replace or drop (None) each
    consensus message.
    """

    intercept = None

    def post(self, test_node, event):
        if self.intercept and isinstance(event, PeerFrame) and event.frame[0] == Channel.CONSENSUS:
            message = self.intercept(event.peer, test_node.node, MESSAGE.decode(event.frame[1:]))
            if message is None:
                return
            event = PeerFrame(event.peer, pack(Channel.CONSENSUS, MESSAGE.encode(message)))
        super().post(test_node, event)

    def settles_payment(self) -> bool:
        token = self.submit(2, self.issue(amount_minor=1))
        self.advance_time(20_000)
        return token in self.replies and self.replies[token][0].state == "final"

    def read_pending_blocks(self, node):
        rows = self.get_node(node).store.scan(schema.PENDING)
        return {key: BLOCK_DATA.decode(value) for key, value in rows}


def replace_list(encoded, falsify):
    data = BLOCK_DATA.decode(encoded)
    return BLOCK_DATA.encode(replace(data, ids=b"".join(falsify(data.body_ids()))))


def prepare_block_without(victims, falsify, members=4):
    """Return a network whose crashed leader has had a block of four payments prepared but not
    committed, after it sent the victims a false list.
    """
    network = InterceptedNetwork(members)

    def intercept(sender, receiver, message):
        if isinstance(message, Vote) and message.phase is Phase.COMMIT:
            return None
        if isinstance(message, Proposal) and receiver in victims:
            return replace(message, block=replace_list(message.block, falsify))
        return message

    network.submit_one(2, network.issue())
    network.intercept = intercept
    network.submit(2, *(network.pay() for _ in range(4)))
    network.advance_time(20)
    network.crash(LEADER)
    network.intercept = None
    assert set(network.heights()) == {2}
    assert RECORD.decode(network.get_node(2).store.get(schema.ENGINE)).high.height == 3
    return network


@pytest.mark.parametrize("victim", [1, 3], ids=["next leader", "follower"])
@pytest.mark.parametrize("kind", FALSE_LISTS)
def test_false_list_of_ids_does_not_stop_network(kind, victim):
    network = prepare_block_without({victim}, FALSE_LISTS[kind])
    assert network.settles_payment()
    assert network.balance(victim, 1) == 40


def test_abridged_lists_do_not_stop_seven_validators():
    network = prepare_block_without({1, 3}, FALSE_LISTS["root alone"], members=7)
    network.crash(6)
    assert network.settles_payment()


def test_validator_stores_complete_list_before_it_votes():
    network = prepare_block_without({1}, FALSE_LISTS["root alone"])
    network.intercept = lambda _, __, message: (
        None if isinstance(message, Vote) and message.phase is Phase.COMMIT else message
    )
    network.advance_time(700)
    assert 3 in [event.facts["height"] for event in network.get_node(1).find_traces("prepare")]
    assert network.read_pending_blocks(1) == network.read_pending_blocks(2)


def test_abridged_response_does_not_end_request_for_block():
    network = prepare_block_without({3}, FALSE_LISTS["root alone"])
    validator = network.get_replica(3).proposal_validator
    ((block_hash, abridged),) = validator.uncommitted.items()
    network.deliver_catch_up(1, 3, BlockDataResponse(BLOCK_DATA.encode(abridged)))
    assert block_hash in validator.missing_blocks
    (complete,) = network.read_pending_blocks(2).values()
    network.deliver_catch_up(2, 3, BlockDataResponse(BLOCK_DATA.encode(complete)))
    assert network.read_pending_blocks(3) == network.read_pending_blocks(2)
    validator.cache(block_hash, abridged, needed=True)
    assert validator.uncommitted[block_hash] == complete


def test_empty_block_cannot_list_its_root():
    ledger = ReplicaNetwork().get_replica(0).ledger
    data = ledger.execute(ledger.link, ledger.time_ms, NodeId(0), []).to_block_data()
    assert decode_block(BLOCK_DATA.encode(data)) is not None
    assert decode_block(BLOCK_DATA.encode(replace(data, ids=EMPTY_ROOT))) is None


@pytest.mark.parametrize("victim", [1, 2], ids=["next leader", "follower"])
@pytest.mark.parametrize("kind", ["unrelated", "root alone"])
def test_stored_false_list_is_replaced_after_restart(kind, victim):
    """Release 0.3.0 could store one."""
    network = prepare_block_without(set(), None)
    ((key, complete),) = network.read_pending_blocks(victim).items()
    network.crash(victim)
    node = network.get_node(victim)
    node.store.write([{key: replace_list(BLOCK_DATA.encode(complete), FALSE_LISTS[kind])}])
    guard, record = node.guard.read(), node.store.get(schema.ENGINE)
    network.start(victim)
    assert (node.guard.read(), node.store.get(schema.ENGINE)) == (guard, record)
    network.intercept = lambda _, __, message: (
        None if isinstance(message, Vote) and message.phase is Phase.COMMIT else message
    )
    network.advance_time(1_000)
    assert network.read_pending_blocks(victim)[key] == complete
    network.intercept = None
    assert network.settles_payment()
    assert network.balance(victim, 1) == 40


def test_leader_cannot_finalize_more_blocks_at_once_than_a_peer_can_fetch(monkeypatch):
    """The leader excludes validator 3 and withholds every COMMIT but the last."""
    monkeypatch.setattr(catch_up, "RANGE_BYTES_MAX", 4_000)
    monkeypatch.setattr(validation, "UNCERTIFIED_BYTES_MAX", 2_000)
    network = InterceptedNetwork(parameters=replace(STEADY, pipeline=8, block_transactions_max=3))
    network.submit_one(2, network.issue())
    network.cut = {(sender, 3) for sender in range(3)}
    commits = []

    def hold_commits(sender, receiver, message):
        if isinstance(message, Vote) and message.phase is Phase.COMMIT:
            commits.append((sender, receiver, message))
            return None
        return message

    network.intercept = hold_commits
    network.submit(2, *(network.pay() for _ in range(24)))
    network.advance_time(300)
    assert network.get_replica(LEADER).status().in_flight == 8
    network.intercept = None
    network.cut = {(LEADER, receiver) for receiver in range(4)}
    last_height = max(vote.height for _, _, vote in commits)
    network.crash(LEADER)
    for sender, receiver, vote in commits:
        if vote.height == last_height:
            network.deliver_consensus(sender, receiver, vote)
    assert network.get_replica(1).ledger.height == last_height > 3
    assert network.settles_payment()


def test_validator_resumes_voting_when_large_ancestors_become_final(monkeypatch):
    monkeypatch.setattr(validation, "UNCERTIFIED_BYTES_MAX", 1)
    network = ReplicaNetwork(parameters=replace(STEADY, pipeline=8, block_transactions_max=1))
    network.submit_one(2, network.issue())
    network.submit(2, *(network.pay() for _ in range(6)))
    network.advance_time(6 * validation.REQUEST_DELAY_MS + 50)
    assert network.heights() == [8] * 4
    assert network.get_replica(1).status().view == 0


def propose_transactions(network, bodies):
    """Have the leader propose these transactions without executing them."""
    ledger, ids = network.get_replica(LEADER).ledger, body_ids(bodies)
    data = ledger.execute(ledger.link, network.now_ms, NodeId(LEADER), []).to_block_data()
    header = replace(data.header, tx_root=merkle_root(ids))
    block = encode_block(replace(data, header=header, ids=b"".join(ids)))
    message = build_proposal_message(ledger.chain, 0, 0, 0, block.height, block.link, ledger.link)
    proposal = Proposal(0, 0, block.data, network.keys.sign(LEADER, message))
    for receiver in (1, 2, 3):
        network.deliver_consensus(LEADER, receiver, proposal)


@pytest.mark.parametrize("block_size", [1, 4])
def test_leader_cannot_use_up_another_validators_quota(monkeypatch, block_size):
    """The leader gives only validator 3 transactions that no block may contain. The others would
    fetch them from validator 3, and count them against its quota until they expire.
    """
    monkeypatch.setattr(pool, "PEER_PENDING_MAX", block_size)
    network = ReplicaNetwork()
    network.submit_one(2, network.issue())
    ready = tuple(Ready(NodeId(node), network.now_ms, bytes(64)) for node in range(4))
    fields = {"level": 2, "meaning": bytes(32), "ready": ready}
    bodies = tuple(
        network.sign(RaiseLevel(**network._common_fields(1), **fields), 1)
        for _ in range(block_size)
    )
    propose_transactions(network, bodies)
    network.deliver_bodies(LEADER, 3, BodiesResponse(bodies))
    network.advance_time(500)
    network.crash(LEADER)
    network.advance_time(2_000)
    token = network.submit(3, network.pay())
    network.advance_time(100)
    assert token in network.replies
    assert network.replies[token][0].state == "final"
    assert [len(network.get_replica(node).pool) for node in (1, 2, 3)] == [0, 0, 0]


def test_proposal_for_past_view_does_not_exempt_transaction_from_checks():
    network = ReplicaNetwork()
    network.submit_one(2, network.issue())
    network.deliver_event(LEADER, HandOver(None))
    raw = network.pay(valid_until_ms=network.now_ms + 10**11)
    propose_transactions(network, (raw,))
    assert len(network.get_replica(2).proposal_validator.uncommitted) == 1
    assert network.submit_one(2, raw).reason is RejectReason.TOO_FAR_DEADLINE


def test_votes_of_an_earlier_generation_are_not_stored():
    network = ReplicaNetwork()
    state = network.get_replica(1)._engine._state
    state.guard.enter_generation(1)
    state.begin_view(VIEWS_PER_GENERATION + 1, active=False)
    for view in (7, VIEWS_PER_GENERATION - 1, VIEWS_PER_GENERATION):
        vote = Vote(Phase.COMMIT, 0, view, 5, bytes(32), bytes(32), bytes(64))
        network.deliver_consensus(LEADER, 1, vote)
    assert [view for view, height, _ in state.ballots if height == 5] == [VIEWS_PER_GENERATION]


def test_flood_of_disagreements_does_not_hide_those_of_other_validators():
    network = ReplicaNetwork()

    def disagree(sender, block_hash):
        fields = 0, 0, 1, block_hash, bytes(32)
        message = build_disagree_message(network.purse.chain, 0, *fields)
        network.deliver_consensus(sender, 1, Disagree(*fields, network.keys.sign(sender, message)))

    for number in range(HEIGHTS_AHEAD_MAX + 1):
        disagree(0, bytes([number]) * 32)
    disagree(2, b"\xff" * 32)
    disagree(2, b"\xff" * 32)
    assert network.get_node(1).find_traces("alarm") == []
    disagree(3, b"\xff" * 32)
    assert len(network.get_node(1).find_traces("alarm")) == 1


@pytest.mark.parametrize("peer_count", [3, 4, 6])
def test_peer_that_hints_constantly_does_not_attract_every_request(peer_count):
    follower = ReplicaNetwork().get_replica(0).catch_up
    peers, asked = list(range(1, peer_count + 1)), set()
    for now_ms in range(0, 2_200 * peer_count, 10):
        follower.on_peer_ahead(1, now_ms)
        if follower.needs_request and (request := follower.next_request(now_ms, peers)):
            asked.add(request[0])
    assert asked == set(peers)


@pytest.mark.parametrize(
    ("block_count", "delay_ms", "next_peer"),
    [(2, 10, 0), (1, 10, 1), (2, catch_up.PROMPT_RESPONSE_MS, 1)],
    ids=["full and prompt", "short", "slow"],
)
def test_peer_keeps_its_turn_only_for_full_and_prompt_ranges(
    monkeypatch, block_count, delay_ms, next_peer
):
    network = ReplicaNetwork(running=(0, 1, 2))
    for _ in range(5):
        network.submit_one(0, network.issue())
        network.advance_time(20)
    source = network.get_replica(0).ledger
    follower = catch_up.CatchUp(Ledger(network.genesis, MemoryStore()), network.keys.verify)
    follower.set_target(source.blocks.certificate, 0)
    assert follower.next_request(1_000, [0, 1, 2])[0] == 0
    monkeypatch.setattr(bounds, "CATCH_UP_BLOCKS_MAX", block_count)
    response = serve_block_range(source, 1)
    monkeypatch.setattr(bounds, "CATCH_UP_BLOCKS_MAX", 2)
    follower.on_checked(tuple(map(network.bodies.check, follower.on_blocks(response))))
    assert follower.ledger.height == block_count
    assert follower.next_request(1_000 + delay_ms, [0, 1, 2])[0] == next_peer
