"""Tests for quorum reads, which guarantee that a node is not behind. They cover the round logic and
full replicas with both engines.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tallystick.network.wire.ids import Height
from tallystick.node.core.events import ClientGone, HandOver, ReadAtQuorum
from tallystick.node.core.sync.quorum_reads import ASK_AGAIN_MS, QuorumReads
from tests.sim.workload import genesis_of
from tests.unit.node.core import lab as bench
from tests.unit.node.core.lab import Lab

# -- rounds --


def test_a_reader_that_comes_during_a_round_waits_for_the_next() -> None:
    reads = QuorumReads(1_000)
    reads.ask(1)
    first = reads.round_due(1_000, 0)
    assert first is not None
    reads.ask(2)
    assert reads.round_due(1_001, 0) is None
    reads.known(first, Height(5))
    assert reads.readable(4) == []
    assert reads.readable(5) == [1]
    second = reads.round_due(1_002, 0)
    assert second == first + 1
    reads.known(second, Height(6))
    assert reads.readable(6) == [2]
    assert reads.deadline_ms is None


def test_a_round_without_an_answer_is_asked_again_and_its_late_answer_still_counts() -> None:
    reads = QuorumReads(1_000)
    reads.ask(1)
    first = reads.round_due(1_000, 0)
    assert first is not None
    assert reads.deadline_ms == 1_000 + ASK_AGAIN_MS
    assert reads.round_due(1_000 + ASK_AGAIN_MS, 0) == first + 1
    reads.known(first, Height(3))
    assert reads.readable(3) == [1]
    assert reads.deadline_ms is None, "nobody waits: no tick is wanted"


def test_an_answer_of_the_last_epoch_serves_nobody_in_this_one() -> None:
    """The new validator set may already have finalized blocks above an index that the old set
    returned.
    """
    reads = QuorumReads(1_000)
    reads.ask(1)
    first = reads.round_due(1_000, 0)
    assert first is not None
    reads.known(first, Height(9))
    again = reads.round_due(1_010, 1)
    assert again == first + 1
    assert reads.readable(9) == []
    reads.known(again, Height(12))
    assert reads.readable(12) == [1]


def test_rounds_of_an_earlier_life_are_below_those_of_this_one() -> None:
    before, after = QuorumReads(1_000), QuorumReads(1_001)
    last = 0
    for token in range(1_000):
        before.ask(token)
        last = before.round_due(1_000 + token * ASK_AGAIN_MS, 0) or 0
    after.ask(1)
    assert (after.round_due(1_001, 0) or 0) > last > 0


# -- replicas --


@pytest.fixture(params=["pbft", "raft"])
def network(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Callable[[], Lab]:
    monkeypatch.setattr(
        bench,
        "genesis_of",
        lambda plan, keys: replace(genesis_of(plan, keys), engine=request.param),
    )

    def make() -> Lab:
        lab = Lab()
        lab.pass_time(3_000)  # allow time for a Raft election
        lab.hear(leader_of(lab), ClientGone(0))
        return lab

    return make


def leader_of(lab: Lab) -> int:
    return max(lab.core(node).status().view * 10 + lab.core(node).status().leader for node in range(4)) % 10  # fmt: skip


def settle(lab: Lab, node: int) -> int:
    """Submit one issuance to `node`, wait until it is final there, and return the height."""
    before = lab.core(node).ledger.height
    lab.submit(node, lab.issue())
    lab.pass_time(200)
    height = lab.core(node).ledger.height
    assert height > before
    return height


def isolate(lab: Lab, node: int) -> None:
    """Silently drop all messages to and from `node` without closing its connections."""
    for other in range(4):
        if other != node:
            lab.cut |= {(node, other), (other, node)}


@pytest.mark.parametrize("reader", range(4))
def test_every_member_confirms_a_read_and_serves_it_from_what_was_final(
    network: Callable[[], Lab], reader: int
) -> None:
    lab = network()
    height = settle(lab, leader_of(lab))
    lab.hear(reader, ReadAtQuorum(900))
    assert 900 in lab.readable
    assert lab.core(reader).ledger.height >= height


def test_a_leader_that_was_replaced_behind_a_partition_answers_no_reader(
    network: Callable[[], Lab],
) -> None:
    lab = network()
    old = leader_of(lab)
    isolate(lab, old)
    other = (old + 1) % 4
    lab.submit(other, lab.issue())
    lab.pass_time(5_000)
    assert lab.core(other).ledger.height > lab.core(old).ledger.height
    lab.hear(old, ReadAtQuorum(900))
    lab.pass_time(2_000)
    assert 900 not in lab.readable
    lab.cut.clear()
    lab.pass_time(3_000)
    assert 900 in lab.readable, "it asks again, and is served once it has caught up"
    assert lab.core(old).ledger.height >= lab.core(other).ledger.height


def test_a_member_that_lags_serves_its_reader_once_it_has_caught_up(
    network: Callable[[], Lab],
) -> None:
    lab = network()
    leader = leader_of(lab)
    behind = (leader + 2) % 4
    lab.cut |= {(other, behind) for other in range(4) if other != behind}
    height = settle(lab, leader)
    assert lab.core(behind).ledger.height < height
    lab.hear(behind, ReadAtQuorum(900))
    assert 900 not in lab.readable
    lab.cut.clear()
    lab.pass_time(3_000)
    assert 900 in lab.readable
    assert lab.core(behind).ledger.height >= height


def test_a_reader_who_went_is_not_asked_for(network: Callable[[], Lab]) -> None:
    lab = network()
    reader = (leader_of(lab) + 1) % 4
    isolate(lab, reader)
    lab.hear(reader, ReadAtQuorum(900))
    lab.hear(reader, ClientGone(900))
    assert lab.core(reader).reads.deadline_ms is None
    lab.cut.clear()
    lab.pass_time(1_000)
    assert 900 not in lab.readable


def test_a_leader_that_hands_over_is_followed_within_one_round_trip(
    network: Callable[[], Lab],
) -> None:
    """The clock does not advance. Leadership transfer needs only messages, so restarting the leader
    does not cost a timeout.
    """
    lab = network()
    old = leader_of(lab)
    settle(lab, old)
    at_ms = lab.now_ms
    assert lab.core(old).leads
    lab.hear(old, HandOver())
    assert lab.now_ms == at_ms
    assert not lab.core(old).leads
    new = leader_of(lab)
    assert new != old
    lab.crash(old)
    settle(lab, new)
    assert lab.core(new).status().leader == new


def test_a_member_that_does_not_lead_hands_nothing_over(network: Callable[[], Lab]) -> None:
    lab = network()
    old = leader_of(lab)
    lab.hear((old + 1) % 4, HandOver())
    assert leader_of(lab) == old
    assert lab.box((old + 1) % 4).notes("transfer-refused")
    lab.hear(old, HandOver(lab.core(old).me))
    assert lab.core(old).leads


@pytest.mark.parametrize("clock_ms", [-2_000, 2_000])
def test_an_answer_to_a_question_of_an_earlier_life_serves_nobody(clock_ms: int) -> None:
    """The clock was adjusted while the node was down, so round numbers from before the restart may
    be higher or lower than the new ones.
    """
    before = QuorumReads(10_000)
    before.ask(1)
    asked = before.round_due(10_000, 0)
    assert asked is not None
    reads = QuorumReads(10_000 + clock_ms)
    reads.ask(7)
    mine = reads.round_due(10_000 + clock_ms, 0)
    assert mine is not None
    reads.known(asked, Height(5))
    assert reads.readable(5) == []
    reads.known(mine, Height(100))
    assert reads.readable(5) == []
    assert reads.readable(100) == [7]
