"""Tests for protocol upgrades on full replicas, some of which run an older release."""

import pytest
from msgspec.structs import replace

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Change
from tallystick.node.core.messages import BODY_MESSAGE, BodiesResponse, Forward
from tests.unit.node.core.raising import BUSY, GoneBack, Levels


def sent_to(lab: Levels, raw: bytes) -> set[int | None]:
    """Return the recipients of `raw` before its block was final. None denotes a broadcast."""
    found: set[int | None] = set()
    for _, to, frame in lab.sent:
        if frame[0] == Channel.BODIES:
            said = BODY_MESSAGE.decode(frame[1:])
            if isinstance(said, Forward | BodiesResponse) and raw in said.bodies:
                found.add(to)
    return found


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_all_members_are_ready_and_the_level_rises_at_once(engine: str) -> None:
    lab = Levels(engine=engine)
    assert lab.answered(lab.submit(2, lab.raises())) is not None
    lab.pass_time(2_000)
    assert [lab.level(node) for node in range(4)] == [2] * 4
    assert lab.answered(lab.submit(1, lab.pay())) is not None
    assert lab.answered(lab.submit(3, lab.raises())) is None  # the upgrade cannot be applied twice


def test_a_client_hears_who_is_not_ready() -> None:
    lab = Levels()
    told = lab.answer(1, lab.raises(0, 1, 3))
    assert told.reason is RejectReason.TOO_FEW_READY
    assert "no readiness statement from 2" in told.detail


@pytest.mark.parametrize("engine", ["pbft", "raft"])
@pytest.mark.parametrize("leader", [0, 6])
def test_a_member_of_an_older_release_never_sees_the_bytes_and_halts_at_the_block(engine: str, leader: int) -> None:  # fmt: skip
    """One of seven validators, possibly the leader, runs the old release. The others continue
    without it, and it resumes once upgraded.
    """
    lab = Levels(7, old=(leader,), engine=engine)
    ready = [node for node in range(7) if node != leader]
    raw = lab.raises(*ready)
    assert lab.answered(lab.submit(ready[0], raw)) is not None
    assert leader not in sent_to(lab, raw)
    assert None not in sent_to(lab, raw)
    lab.pass_time(5_000)
    assert "newer release" in (lab.box(leader).halted or "")
    assert not any(lab.box(node).halted for node in ready)
    assert lab.garbage(leader) == 0
    assert lab.answered(lab.submit(ready[1], lab.pay())) is not None
    lab.crash(leader)
    lab.old.clear()
    lab.start(leader)
    lab.pass_time(5_000)
    assert lab.level(leader) == 2
    assert len(set(lab.heights())) == 1


def test_an_older_release_refuses_the_disk_of_a_member_that_was_raised() -> None:
    lab = Levels()
    assert lab.answered(lab.submit(0, lab.raises())) is not None
    lab.pass_time(1_000)
    lab.crash(2)
    lab.old = {2}
    with pytest.raises(OperationalError):
        lab.start(2)


def test_a_change_may_be_valid_for_as_long_as_the_network_allows() -> None:
    """The deadline is based on the client's clock, which is ahead of the latest block's
    timestamp.
    """
    lab = Levels(parameters=replace(BUSY, max_validity_ms=60_000, idle_block_ms=5_000))
    assert lab.answered(lab.submit(0, lab.raises(valid_for_ms=50_000))) is not None
    lab.pass_time(2_500)
    lab.crash(0)
    lab.start(0)  # after a restart, the node does not know the age of its latest block
    life = Change(**lab._common(0), limits=(), tiers=(), assets=(), roles=())
    assert life.valid_until_ms == lab.now_ms + 60_000
    assert lab.answered(lab.submit(0, lab.sign(life, 0))) is not None


@pytest.mark.parametrize(
    ("engine", "members", "back", "level"),
    [
        ("pbft", 7, (5, 6), 2),
        ("pbft", 4, (0, 1), 1),
        ("pbft", 7, (4, 5, 6), 1),
        ("raft", 5, (0, 1), 2),
        ("raft", 5, (2, 3, 4), 1),
    ],
)
def test_members_that_went_back_after_their_word_cost_each_leader_one_try(
    engine: str, members: int, back: tuple[int, ...], level: int
) -> None:
    """Validators are downgraded after they report readiness. The upgrade succeeds if a quorum
    remains. Otherwise payments continue without it.
    """
    lab = Levels(members, engine=engine)
    raw = lab.raises()
    for node in back:
        lab.crash(node)
        lab.old.add(node)
        lab.start(node)
    lab.pass_time(10_000)
    stays = next(node for node in range(members) if node not in back)
    view = lab.core(stays).status().view
    lab.submit(stays, raw)
    tokens = []
    for _ in range(90):
        tokens.append(lab.submit(stays, lab.issue(1, 1)))
        lab.pass_time(1_000)
    assert lab.level(stays) == level
    assert (
        lab.core(stays).status().view - view <= 2 * members
    )  # half of these views have downgraded leaders
    assert all(lab.told[token][0].state == "final" for token in tokens[:-1])
    assert lab.answered(lab.submit(stays, lab.pay()), for_ms=2_000) is not None


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_payments_settle_after_all_members_went_back_while_the_level_was_being_raised(engine: str) -> None:  # fmt: skip
    """The upgrade block is prepared on every node and may be committed on some, so it cannot be
    dropped and its bytes must still be stored.
    """
    lab = GoneBack(engine=engine)
    lab.go_back(lab.raises())
    assert lab.level(0) == 1
    lab.upgrade()
    assert lab.answered(lab.submit(0, lab.issue())) is not None
    assert [lab.level(node) for node in range(4)] == [2] * 4


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_where_the_older_release_deleted_the_raise_it_is_handed_in_again_at_any_time(engine: str) -> None:  # fmt: skip
    lab = GoneBack(engine=engine)
    lab.forgets = True
    raw = lab.raises(valid_for_ms=5_000)
    lab.go_back(raw)
    lab.upgrade()
    payment = lab.submit(0, lab.issue())
    assert lab.answered(payment, for_ms=30_000) is None
    assert lab.answered(lab.submit(2, raw)) is not None
    assert lab.answered(payment) is not None
    assert [lab.level(node) for node in range(4)] == [2] * 4
