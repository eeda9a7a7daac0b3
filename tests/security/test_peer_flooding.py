"""A malicious validator or observer cannot cause disproportionate work, delay or eviction at an
honest node.
"""

import pytest
from msgspec.structs import replace

from tallystick.consensus.pbft.messages import Proposal
from tallystick.network.wire.frames import Channel, pack
from tallystick.network.wire.ids import BodyId, Epoch, NodeId, View
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.events import PeerFrame, PeerUp, Tick, Wait
from tallystick.node.core.ledger.block_data import BLOCK_DATA, BlockData, encode_block
from tallystick.node.core.mempool.peer_quota import BURST_MS
from tallystick.node.core.mempool.pool import PEER_PENDING_MAX
from tallystick.node.core.messages import (
    CATCH_UP_MESSAGE,
    Blocks,
    BlocksRequest,
    BodiesRequest,
    BodiesResponse,
    Forward,
)
from tallystick.node.core.observer_replica import ObserverReplica
from tallystick.node.core.proposals.validation import UNSOLICITED_BLOCKS_MAX
from tallystick.node.core.sync.block_server import serve_block_range
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork

HOSTILE, OBSERVER = 3, 1_000


@pytest.fixture
def replicas() -> ReplicaNetwork:
    replicas = ReplicaNetwork()
    replicas.submit_one(0, replicas.issue())
    replicas.sent.clear()
    return replicas


def make_garbage_bodies(number: int, count: int) -> tuple[bytes, ...]:
    return tuple(b"%d/%d" % (number, index) for index in range(count))


# Transaction bodies


def test_unverified_transactions_count_towards_peer_limit(replicas: ReplicaNetwork) -> None:
    box = replicas.get_node(1)
    box.delayed_checks = []
    for number in range(30):
        replicas.deliver_bodies(HOSTILE, 1, Forward(make_garbage_bodies(number, 512)))
    unchecked_count = sum(len(check.bodies) for check in box.delayed_checks)
    assert PEER_PENDING_MAX - 512 < unchecked_count <= PEER_PENDING_MAX
    assert box.find_traces("peer-over-its-bound")


def test_peer_capacity_is_freed_after_verification_finishes(replicas: ReplicaNetwork) -> None:
    box = replicas.get_node(1)
    box.delayed_checks = []
    for number in range(30):
        replicas.deliver_bodies(HOSTILE, 1, Forward(make_garbage_bodies(number, 512)))
    replicas.resume_checks(1)
    replicas.deliver_bodies(HOSTILE, 1, Forward((replicas.pay(),)))
    assert len(replicas.get_replica(1).pool) == 1


def test_peer_is_penalized_for_each_invalid_batch(replicas: ReplicaNetwork) -> None:
    for number in range(3):
        replicas.deliver_bodies(HOSTILE, 1, Forward(make_garbage_bodies(number, 2)))
    events = replicas.get_node(1).find_traces("peer-garbage")
    assert [event.facts["peer"] for event in events] == [HOSTILE] * 3


# Requests


def count_block_responses(replicas: ReplicaNetwork, peer: int, request_count: int) -> int:
    """Send a burst of block requests to validator 0 and return how many it answers."""
    replicas.sent.clear()
    frame = pack(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(BlocksRequest(1)))
    for _ in range(request_count):
        replicas.deliver_event(0, PeerFrame(NodeId(peer), frame))
    return sum(1 for sender, receiver, _ in replicas.sent if (sender, receiver) == (0, peer))


@pytest.mark.parametrize("peer", [HOSTILE, OBSERVER])
def test_block_requests_are_rate_limited_per_peer(replicas: ReplicaNetwork, peer: int) -> None:
    # The smallest response is charged as 4 ms.
    assert count_block_responses(replicas, peer, 4_096) == BURST_MS // 4 + 1
    assert replicas.get_node(0).find_traces("peer-asks-too-much")
    assert count_block_responses(replicas, 2, 1) == 1, "the others are served as before"
    replicas.advance_time(400)
    assert count_block_responses(replicas, peer, 4_096) == 100


def request_bodies(
    replicas: ReplicaNetwork, peer: int, ids: tuple[BodyId, ...], request_count: int
) -> list[int]:
    """Send a burst of body requests to validator 0 and return the number of bodies in each
    response.
    """
    replicas.sent.clear()
    for _ in range(request_count):
        replicas.deliver_bodies(peer, 0, BodiesRequest(ids))
    return [
        len(message.bodies)
        for message in replicas.sent_body_messages(0)
        if isinstance(message, BodiesResponse)
    ]


def test_body_requests_are_deduplicated_and_rate_limited(replicas: ReplicaNetwork) -> None:
    """The attack is a 16 kB request that names one large transaction 512 times, sent 2,000 times
    per second.
    """
    replicas.cut = {(sender, receiver) for sender in range(4) for receiver in range(4)}
    raw = replicas.pay()
    replicas.submit(0, raw, wait=Wait.RECEIVED)
    assert request_bodies(replicas, HOSTILE, (body_id(raw),) * 512, 1) == [1], "each is given once"
    counts = request_bodies(replicas, HOSTILE, (body_id(raw),), 4_096)
    assert len(counts) == BURST_MS  # 1 ms each, and one was requested earlier
    assert replicas.get_node(0).find_traces("peer-asks-too-much")
    assert request_bodies(replicas, 2, (body_id(raw),), 1) == [1], "the others are served as before"


# Unsolicited responses


def test_unsolicited_blocks_are_ignored(replicas: ReplicaNetwork) -> None:
    replicas.cut |= {(node, 2) for node in (0, 1, 3)} | {(2, node) for node in (0, 1, 3)}
    replicas.submit_one(0, replicas.pay())
    latest_height = replicas.get_replica(0).ledger.height
    replicas.deliver_catch_up(
        HOSTILE, 2, serve_block_range(replicas.get_replica(0).ledger, 1), asked=False
    )
    assert replicas.get_replica(2).ledger.height == latest_height - 1
    replicas.deliver_catch_up(HOSTILE, 2, serve_block_range(replicas.get_replica(0).ledger, 1))
    assert replicas.get_replica(2).ledger.height == latest_height


def test_observer_keeps_requesting_despite_flooding_validator(replicas: ReplicaNetwork) -> None:
    observer = ObserverReplica(
        NodeId(OBSERVER), replicas.genesis, MemoryStore(), replicas.now_ms, replicas.keys.verify
    )
    junk = pack(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(Blocks(1, 0, (), None)))
    for member in (0, HOSTILE):
        observer.handle(PeerUp(NodeId(member)), replicas.now_ms)
    request_count = 0
    for now_ms in range(replicas.now_ms, replicas.now_ms + 5_000, 50):
        for event in (PeerFrame(NodeId(HOSTILE), junk), Tick()):
            request_count += len(observer.handle(event, now_ms).immediate)
    assert request_count >= 4


# Blocks from past views


def make_old_view_proposals(replicas: ReplicaNetwork, count: int) -> list[Proposal]:
    """Return proposals for far-ahead blocks, as the leader of a past view could still send them."""
    record = replicas.get_replica(1).ledger.block(1)
    assert record is not None
    proposals = []
    for number in range(count):
        header = replace(record.header, height=record.header.height + 60, time_ms=number)
        data = BlockData(header, record.result, b"")
        proposals.append(Proposal(Epoch(0), View(0), BLOCK_DATA.encode(data), bytes(64)))
    return proposals


def test_former_leader_cannot_evict_needed_blocks(replicas: ReplicaNetwork) -> None:
    """A block that was voted for stays on disk until it is final, because any holder of its
    certificate may request it.
    """
    replicas.crash(0)
    replicas.deliver_bodies(HOSTILE, 1, Forward((replicas.pay(),)))
    replicas.advance_time(10_000)
    core = replicas.get_replica(1)
    assert core.status().view > 0
    for proposal in make_old_view_proposals(replicas, UNSOLICITED_BLOCKS_MAX + 10):
        replicas.deliver_consensus(0, 1, proposal)
    assert len(core.proposal_validator.uncommitted) == UNSOLICITED_BLOCKS_MAX
    data = BLOCK_DATA.decode(
        make_old_view_proposals(replicas, UNSOLICITED_BLOCKS_MAX + 11)[-1].block
    )
    link = encode_block(data).link
    core.proposal_validator.cache(link, data, needed=False)
    assert link not in core.proposal_validator.uncommitted
    core.proposal_validator.cache(link, data, needed=True)
    assert link in core.proposal_validator.uncommitted
