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
from tests.unit.node.core.lab import ReplicaNetwork

HOSTILE, OBSERVER = 3, 1_000


@pytest.fixture
def lab() -> ReplicaNetwork:
    lab = ReplicaNetwork()
    lab.submit_one(0, lab.issue())
    lab.sent.clear()
    return lab


def make_garbage_bodies(number: int, count: int) -> tuple[bytes, ...]:
    return tuple(b"%d/%d" % (number, index) for index in range(count))


# Transaction bodies


def test_unverified_transactions_count_towards_peer_limit(lab: ReplicaNetwork) -> None:
    box = lab.get_node(1)
    box.delayed_checks = []
    for number in range(30):
        lab.deliver_bodies(HOSTILE, 1, Forward(make_garbage_bodies(number, 512)))
    unchecked_count = sum(len(check.bodies) for check in box.delayed_checks)
    assert PEER_PENDING_MAX - 512 < unchecked_count <= PEER_PENDING_MAX
    assert box.find_traces("peer-over-its-bound")


def test_peer_capacity_is_freed_after_verification_finishes(lab: ReplicaNetwork) -> None:
    box = lab.get_node(1)
    box.delayed_checks = []
    for number in range(30):
        lab.deliver_bodies(HOSTILE, 1, Forward(make_garbage_bodies(number, 512)))
    lab.resume_checks(1)
    lab.deliver_bodies(HOSTILE, 1, Forward((lab.pay(),)))
    assert len(lab.get_replica(1).pool) == 1


def test_peer_is_penalized_for_each_invalid_batch(lab: ReplicaNetwork) -> None:
    for number in range(3):
        lab.deliver_bodies(HOSTILE, 1, Forward(make_garbage_bodies(number, 2)))
    events = lab.get_node(1).find_traces("peer-garbage")
    assert [event.facts["peer"] for event in events] == [HOSTILE] * 3


# Requests


def count_block_responses(lab: ReplicaNetwork, peer: int, request_count: int) -> int:
    """Send a burst of block requests to validator 0 and return how many it answers."""
    lab.sent.clear()
    frame = pack(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(BlocksRequest(1)))
    for _ in range(request_count):
        lab.deliver_event(0, PeerFrame(NodeId(peer), frame))
    return sum(1 for sender, receiver, _ in lab.sent if (sender, receiver) == (0, peer))


@pytest.mark.parametrize("peer", [HOSTILE, OBSERVER])
def test_block_requests_are_rate_limited_per_peer(lab: ReplicaNetwork, peer: int) -> None:
    # The smallest response is charged as 4 ms.
    assert count_block_responses(lab, peer, 4_096) == BURST_MS // 4 + 1
    assert lab.get_node(0).find_traces("peer-asks-too-much")
    assert count_block_responses(lab, 2, 1) == 1, "the others are served as before"
    lab.advance_time(400)
    assert count_block_responses(lab, peer, 4_096) == 100


def request_bodies(
    lab: ReplicaNetwork, peer: int, ids: tuple[BodyId, ...], request_count: int
) -> list[int]:
    """Send a burst of body requests to validator 0 and return the number of bodies in each
    response.
    """
    lab.sent.clear()
    for _ in range(request_count):
        lab.deliver_bodies(peer, 0, BodiesRequest(ids))
    return [
        len(message.bodies)
        for message in lab.sent_body_messages(0)
        if isinstance(message, BodiesResponse)
    ]


def test_body_requests_are_deduplicated_and_rate_limited(lab: ReplicaNetwork) -> None:
    """The attack is a 16 kB request that names one large transaction 512 times, sent 2,000 times
    per second.
    """
    lab.cut = {(sender, receiver) for sender in range(4) for receiver in range(4)}
    raw = lab.pay()
    lab.submit(0, raw, wait=Wait.RECEIVED)
    assert request_bodies(lab, HOSTILE, (body_id(raw),) * 512, 1) == [1], "each is given once"
    counts = request_bodies(lab, HOSTILE, (body_id(raw),), 4_096)
    assert len(counts) == BURST_MS  # 1 ms each, and one was requested earlier
    assert lab.get_node(0).find_traces("peer-asks-too-much")
    assert request_bodies(lab, 2, (body_id(raw),), 1) == [1], "the others are served as before"


# Unsolicited responses


def test_unsolicited_blocks_are_ignored(lab: ReplicaNetwork) -> None:
    lab.cut |= {(node, 2) for node in (0, 1, 3)} | {(2, node) for node in (0, 1, 3)}
    lab.submit_one(0, lab.pay())
    latest_height = lab.get_replica(0).ledger.height
    lab.deliver_catch_up(HOSTILE, 2, serve_block_range(lab.get_replica(0).ledger, 1), asked=False)
    assert lab.get_replica(2).ledger.height == latest_height - 1
    lab.deliver_catch_up(HOSTILE, 2, serve_block_range(lab.get_replica(0).ledger, 1))
    assert lab.get_replica(2).ledger.height == latest_height


def test_observer_keeps_requesting_despite_flooding_validator(lab: ReplicaNetwork) -> None:
    observer = ObserverReplica(
        NodeId(OBSERVER), lab.genesis, MemoryStore(), lab.now_ms, lab.keys.verify
    )
    junk = pack(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(Blocks(1, 0, (), None)))
    for member in (0, HOSTILE):
        observer.handle(PeerUp(NodeId(member)), lab.now_ms)
    request_count = 0
    for now_ms in range(lab.now_ms, lab.now_ms + 5_000, 50):
        for event in (PeerFrame(NodeId(HOSTILE), junk), Tick()):
            request_count += len(observer.handle(event, now_ms).immediate)
    assert request_count >= 4


# Blocks from past views


def make_old_view_proposals(lab: ReplicaNetwork, count: int) -> list[Proposal]:
    """Return proposals for far-ahead blocks, as the leader of a past view could still send them."""
    record = lab.get_replica(1).ledger.block(1)
    assert record is not None
    proposals = []
    for number in range(count):
        header = replace(record.header, height=record.header.height + 60, time_ms=number)
        data = BlockData(header, record.result, b"")
        proposals.append(Proposal(Epoch(0), View(0), BLOCK_DATA.encode(data), bytes(64)))
    return proposals


def test_former_leader_cannot_evict_needed_blocks(lab: ReplicaNetwork) -> None:
    """A block that was voted for stays on disk until it is final, because any holder of its
    certificate may request it.
    """
    lab.crash(0)
    lab.deliver_bodies(HOSTILE, 1, Forward((lab.pay(),)))
    lab.advance_time(10_000)
    core = lab.get_replica(1)
    assert core.status().view > 0
    for proposal in make_old_view_proposals(lab, UNSOLICITED_BLOCKS_MAX + 10):
        lab.deliver_consensus(0, 1, proposal)
    assert len(core.proposal_validator.uncommitted) == UNSOLICITED_BLOCKS_MAX
    data = BLOCK_DATA.decode(make_old_view_proposals(lab, UNSOLICITED_BLOCKS_MAX + 11)[-1].block)
    link = encode_block(data).link
    core.proposal_validator.cache(link, data, needed=False)
    assert link not in core.proposal_validator.uncommitted
    core.proposal_validator.cache(link, data, needed=True)
    assert link in core.proposal_validator.uncommitted
