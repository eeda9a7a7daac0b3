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
from tallystick.node.core.ledger.block_data import BLOCK_DATA, BlockData, block_of
from tallystick.node.core.mempool.peer_quota import AHEAD_MS
from tallystick.node.core.mempool.pool import PEER_WAITING_MAX
from tallystick.node.core.messages import (
    CATCH_UP_MESSAGE,
    Blocks,
    BlocksRequest,
    BodiesRequest,
    BodiesResponse,
    Forward,
)
from tallystick.node.core.observer_replica import Follower
from tallystick.node.core.proposals.validation import UNCOMMITTED_MAX, UNSOLICITED_BLOCKS_MAX
from tallystick.node.core.sync.block_server import serve
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import Lab

HOSTILE, OBSERVER = 3, 1_000


@pytest.fixture
def lab() -> Lab:
    lab = Lab()
    lab.answer(0, lab.issue())
    lab.sent.clear()
    return lab


def garbage(number: int, count: int) -> tuple[bytes, ...]:
    return tuple(b"%d/%d" % (number, index) for index in range(count))


# Transaction bodies


def test_bodies_that_wait_for_their_check_count_against_the_members_bound(lab: Lab) -> None:
    box = lab.box(1)
    box.checks_held = []
    for number in range(30):
        lab.say_bodies(HOSTILE, 1, Forward(garbage(number, 512)))
    waiting = sum(len(check.bodies) for check in box.checks_held)
    assert PEER_WAITING_MAX - 512 < waiting <= PEER_WAITING_MAX
    assert box.notes("peer-over-its-bound")


def test_once_they_are_checked_the_member_has_its_room_again(lab: Lab) -> None:
    box = lab.box(1)
    box.checks_held = []
    for number in range(30):
        lab.say_bodies(HOSTILE, 1, Forward(garbage(number, 512)))
    lab.checks_go_on(1)
    lab.say_bodies(HOSTILE, 1, Forward((lab.pay(),)))
    assert len(lab.core(1).pool) == 1


def test_a_member_that_hands_on_bad_bodies_is_blamed_for_each_batch(lab: Lab) -> None:
    for number in range(3):
        lab.say_bodies(HOSTILE, 1, Forward(garbage(number, 2)))
    blamed = lab.box(1).notes("peer-garbage")
    assert [event.facts["peer"] for event in blamed] == [HOSTILE] * 3


# Requests


def answers_to(lab: Lab, peer: int, questions: int) -> int:
    """Send a burst of block requests to validator 0 and return how many it answers."""
    lab.sent.clear()
    frame = pack(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(BlocksRequest(1)))
    for _ in range(questions):
        lab.hear(0, PeerFrame(NodeId(peer), frame))
    return sum(1 for who, to, _ in lab.sent if (who, to) == (0, peer))


@pytest.mark.parametrize("peer", [HOSTILE, OBSERVER])
def test_questions_of_a_few_bytes_do_not_buy_answers_without_end(lab: Lab, peer: int) -> None:
    # The smallest response is charged as 4 ms.
    assert answers_to(lab, peer, 4_096) == AHEAD_MS // 4 + 1
    assert lab.box(0).notes("peer-asks-too-much")
    assert answers_to(lab, 2, 1) == 1, "the others are served as before"
    lab.pass_time(400)
    assert answers_to(lab, peer, 4_096) == 100


def bodies_given(lab: Lab, peer: int, ids: tuple[BodyId, ...], questions: int) -> list[int]:
    """Send a burst of body requests to validator 0 and return the number of bodies in each
    response.
    """
    lab.sent.clear()
    for _ in range(questions):
        lab.say_bodies(peer, 0, BodiesRequest(ids))
    return [len(said.bodies) for said in lab.said_bodies(0) if isinstance(said, BodiesResponse)]


def test_a_question_for_bodies_does_not_buy_four_megabytes_without_end(lab: Lab) -> None:
    """The attack is a 16 kB request that names one large transaction 512 times, sent 2,000 times
    per second.
    """
    lab.cut = {(one, other) for one in range(4) for other in range(4)}
    raw = lab.pay()
    lab.submit(0, raw, wait=Wait.RECEIVED)
    assert bodies_given(lab, HOSTILE, (body_id(raw),) * 512, 1) == [1], "each is given once"
    given = bodies_given(lab, HOSTILE, (body_id(raw),), 4_096)
    assert len(given) == AHEAD_MS  # 1 ms each, and one was requested earlier
    assert lab.box(0).notes("peer-asks-too-much")
    assert bodies_given(lab, 2, (body_id(raw),), 1) == [1], "the others are served as before"


# Unsolicited responses


def test_blocks_that_nobody_asked_for_are_not_looked_at(lab: Lab) -> None:
    lab.cut |= {(node, 2) for node in (0, 1, 3)} | {(2, node) for node in (0, 1, 3)}
    lab.answer(0, lab.pay())
    ahead = lab.core(0).ledger.height
    lab.say_catch_up(HOSTILE, 2, serve(lab.core(0).ledger, 1), asked=False)
    assert lab.core(2).ledger.height == ahead - 1
    lab.say_catch_up(HOSTILE, 2, serve(lab.core(0).ledger, 1))
    assert lab.core(2).ledger.height == ahead


def test_an_observer_is_not_kept_from_asking_by_a_member_that_talks_without_end(lab: Lab) -> None:
    observer = Follower(NodeId(OBSERVER), lab.genesis, MemoryStore(), lab.now_ms, lab.keys.verify)
    junk = pack(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(Blocks(1, 0, (), None)))
    for member in (0, HOSTILE):
        observer.handle(PeerUp(NodeId(member)), lab.now_ms)
    asked = 0
    for now_ms in range(lab.now_ms, lab.now_ms + 5_000, 50):
        for event in (PeerFrame(NodeId(HOSTILE), junk), Tick()):
            asked += len(observer.handle(event, now_ms).immediate)
    assert asked >= 4


# Blocks from past views


def old_proposals(lab: Lab, count: int) -> list[Proposal]:
    """Return proposals for far-ahead blocks, as the leader of a past view could still send them."""
    record = lab.core(1).ledger.block(1)
    assert record is not None
    made = []
    for number in range(count):
        header = replace(record.header, height=record.header.height + 60, time_ms=number)
        data = BlockData(header, record.result, b"")
        made.append(Proposal(Epoch(0), View(0), BLOCK_DATA.encode(data), bytes(64)))
    return made


def test_a_leader_of_old_cannot_fill_the_room_for_blocks_that_are_voted_for(lab: Lab) -> None:
    """A block that was voted for stays on disk until it is final, because any holder of its
    certificate may request it.
    """
    lab.crash(0)
    lab.say_bodies(HOSTILE, 1, Forward((lab.pay(),)))
    lab.pass_time(10_000)
    core = lab.core(1)
    assert core.status().view > 0
    for proposal in old_proposals(lab, UNCOMMITTED_MAX + 10):
        lab.say(0, 1, proposal)
    assert len(core.judging.uncommitted) == UNSOLICITED_BLOCKS_MAX
    data = BLOCK_DATA.decode(old_proposals(lab, UNCOMMITTED_MAX + 11)[-1].block)
    link = block_of(data).link
    core.judging.hold(link, data, needed=False)
    assert link not in core.judging.uncommitted
    core.judging.hold(link, data, needed=True)
    assert link in core.judging.uncommitted
