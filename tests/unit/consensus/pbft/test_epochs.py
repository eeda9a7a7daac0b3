"""Tests for PBFT epoch changes. No block extends an epoch's last block, and only the double-sign
guard carries over to the next engine.
"""

from dataclasses import replace

import pytest
from msgspec.structs import replace as changed

from tallystick.consensus import engine_api
from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD, Guard
from tallystick.consensus.engine_api import Block, Restored, Setup
from tallystick.consensus.pbft import Pbft
from tallystick.consensus.pbft.messages import (
    Decided,
    Proposal,
    StatusReport,
    ViewChange,
    Vote,
    epoch_of,
)
from tallystick.network.wire.errors import InvariantError
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, proposal_message
from tests.unit.consensus.pbft.table import (
    CHAIN,
    Keys,
    Table,
    describe,
    heard,
    is_commit,
    make_block,
    signed_vote,
)


def read(data: bytes) -> Block | None:
    """Decode a test block. A block whose name starts with "last" closes its epoch."""
    block = describe(data)
    return block and changed(block, closes=b"last" in block.data)


def block_of(height: int, parent: Link, name: str) -> Block:
    return changed(make_block(height, parent, name), closes=name.startswith("last"))


class Drained(Table):
    """A test cluster in which the block at height `last` closes epoch 0. `turn` starts the next
    epoch's engines, as the replica would.
    """

    def __init__(self, last: int, members: int = 4, pipeline: int = 2, block_max: int = 1) -> None:
        self.last = last
        super().__init__(members, pipeline, block_max)

    def setup(self, node: NodeId) -> Setup:
        return replace(super().setup(node), describe=read)

    def _carry_out(self, seat: object, effect: engine_api.Effect) -> engine_api.Event | None:
        if isinstance(effect, engine_api.MakeBlock) and effect.height == self.last:
            return engine_api.BlockMade(effect.parent_link, block_of(effect.height, effect.parent_link, "last"), 1)  # fmt: skip
        return super()._carry_out(seat, effect)  # type: ignore[arg-type]

    def turn(self, *nodes: int) -> None:
        """Start epoch 1, with validators 0, 2, 3 and 9, on nodes that have the last block of epoch
        0.
        """
        for node in nodes:
            seat = self.seats[NodeId(node)]
            disk = seat.disk
            assert disk.height == self.last
            disk.record = None
            members = {NodeId(each): bytes([each]) * 32 for each in (0, 2, 3, 9)}
            setup = replace(self.setup(seat.node), epoch=Epoch(1), vote_keys=members)
            told = Restored(None, disk.guard, disk.final, disk.height, disk.link, ())
            seat.engine = Pbft(setup, Keys(seat.node), told, self.now_ms)
            self.connect(node)

    def finish(self) -> None:
        """Run until every validator has the last block of epoch 0."""
        self.hear(0, engine_api.WorkWaiting(9, 9, 9))
        self.deliver()
        assert self.heights() == [self.last] * self.members


# -- the epoch boundary --


@pytest.mark.parametrize("pipeline", [1, 2, 3, 8])
def test_epoch_change_full_pipeline(pipeline: int) -> None:
    """P18: no validator proposes, validates or votes above the block that closes the epoch, however
    many transactions are pending.
    """
    table = Drained(last=3, pipeline=pipeline)
    table.hear(0, engine_api.WorkWaiting(9, 9, 9))
    proposed: list[Proposal] = []
    voted: list[Vote] = []
    for _ in range(200):
        proposed += table.said(Proposal)
        voted += table.said(Vote)
        table.deliver(rounds=1)
        table.hear(0, engine_api.WorkWaiting(9, 9, 9))
    blocks = [read(each.block) for each in proposed]
    assert max(block.height for block in blocks if block) == 3
    assert max(vote.height for vote in voted) == 3
    assert all(judge.block.height <= 3 for seat in table.seats.values() for judge in seat.judged)
    assert table.heights() == [3] * 4
    assert table.chains_agree()
    status = table.engine(0).status()
    assert status.in_flight == 0


def child_of_the_last(table: Drained) -> Proposal:
    """Return a proposal that extends the epoch's last block, as a malicious leader could send."""
    last = next(block for block in table.known.values() if block.height == table.last)
    child = make_block(table.last + 1, last.link, "child")
    place = (CHAIN, 0, Epoch(0), View(0), child.height, child.link, child.parent_link)
    return Proposal(Epoch(0), View(0), child.data, Keys(NodeId(0)).sign(proposal_message(*place)))


@pytest.mark.parametrize("final", [False, True])
def test_a_hostile_leaders_child_of_the_last_block_is_not_even_judged(final: bool) -> None:
    table = Drained(last=1)
    table.hear(0, engine_api.WorkWaiting(1, 1, 1))
    table.deliver(lambda _, __, m: final or not is_commit(m))
    assert table.heights() == [int(final)] * 4
    for node in (1, 2, 3):
        judged = len(table.seats[NodeId(node)].judged)
        seen = table.hear(node, heard(0, child_of_the_last(table)))
        assert not [each for each in seen if isinstance(each, engine_api.SendMessage)]
        assert len(table.seats[NodeId(node)].judged) == judged


def test_a_last_block_that_was_only_prepared_is_the_tip_and_still_the_last() -> None:
    table = Drained(last=1)
    table.hear(0, engine_api.WorkWaiting(1, 1, 1))
    table.deliver(lambda _, __, m: not is_commit(m))
    assert table.heights() == [0] * 4
    for node in table.seats:
        table.hear(node, engine_api.WorkWaiting(5, 5, 5))
    table.run(400)
    assert table.heights() == [1] * 4
    assert len({seat.disk.link for seat in table.seats.values()}) == 1
    assert all(judge.block.height == 1 for seat in table.seats.values() for judge in seat.judged)


def test_a_last_block_that_vanished_with_its_view_closes_nothing() -> None:
    table = Drained(last=1)
    table.hear(0, engine_api.WorkWaiting(1, 1, 1))
    table.lose()
    table.last = 99
    for node in table.seats:
        table.hear(node, engine_api.WorkWaiting(5, 5, 5))
    table.run(600)
    assert min(table.heights()) >= 2


# -- the next epoch's engine --


def test_the_next_epoch_begins_with_no_view_and_no_certificate() -> None:
    table = Drained(last=2)
    table.finish()
    table.turn(0, 2, 3)
    engine = table.engine(2)
    assert (engine.status().view, engine.status().final_height) == (0, 2)
    table.lose()
    table.tick(2_000, 2)
    table.tick(2_000, 2)
    (change,) = table.said(ViewChange, sender=2)
    assert (change.epoch, change.view, change.certificate) == (1, 1, None)


def test_the_next_epoch_goes_on_from_the_last_block_with_its_own_quorum() -> None:
    table = Drained(last=1)
    table.finish()
    table.turn(0, 2, 3)
    table.last = 99
    table.lose()
    for node in (0, 2, 3):
        table.hear(node, engine_api.PeerUp(NodeId(9)))
        table.hear(node, engine_api.WorkWaiting(2, 2, 2))
    table.deliver(lambda sender, to, _: {1, 9}.isdisjoint((sender, to)))
    first, left, *others = table.heights()
    assert (left, others) == (1, [first, first])
    assert first >= 2
    final = table.seats[NodeId(0)].disk.final
    assert final is not None
    assert final.epoch == 1


def test_an_old_leader_leads_the_next_epoch_although_its_guard_has_signed_before() -> None:
    table = Drained(last=1)
    table.finish()
    guard = table.seats[NodeId(0)].disk.guard
    assert guard is not None
    table.turn(0)
    seen = table.hear(0, engine_api.WorkWaiting(1, 1, 1))
    assert not [each for each in seen if isinstance(each, engine_api.MakeBlock)]
    table.turn(2, 3)  # only now can they report that it has signed nothing in this epoch
    seen = table.hear(0, engine_api.WorkWaiting(1, 1, 1))
    assert [each for each in seen if isinstance(each, engine_api.MakeBlock)]
    kept = GUARD_RECORD.decode(table.seats[NodeId(0)].disk.guard or b"")
    assert (kept.epoch, kept.sequence > GUARD_RECORD.decode(guard).sequence) == (1, True)
    # After a restart, the leader knows that it may already have proposed a block in this view.
    table.turn(0)
    seen = table.hear(0, engine_api.WorkWaiting(1, 1, 1))
    assert not [each for each in seen if isinstance(each, engine_api.MakeBlock)]


def test_a_guard_that_has_signed_in_a_later_epoch_signs_in_no_earlier_one() -> None:
    later = Guard(3, None)
    unused = [later.unused]
    later.may_commit(View(0), Height(1), Link(bytes(32)))
    assert [*unused, later.unused] == [True, False]
    record = later.record()
    assert Guard(4, record).unused
    assert not Guard(3, record).unused
    with pytest.raises(InvariantError, match="later epoch"):
        Guard(2, record)


def test_the_votes_of_an_old_epoch_never_count() -> None:
    table = Drained(last=1)
    table.finish()
    table.turn(0, 2, 3)
    table.last = 99
    table.lose()
    block = make_block(2, table.seats[NodeId(0)].disk.link, "b")
    for phase in (Phase.PREPARE, Phase.COMMIT):
        for signer in (0, 2, 3):
            vote = signed_vote(signer, phase, 0, 2, block.link, block.parent_link)
            assert epoch_of(vote) == 0
            seen = table.hear(3, heard(signer, vote))
            assert seen == []
    assert table.engine(3).status().final_height == 1


def test_a_spare_is_a_stranger_in_its_old_epoch() -> None:
    table = Drained(last=1)
    table.hear(0, engine_api.WorkWaiting(1, 1, 1))
    table.deliver(lambda _, __, m: not is_commit(m))
    block = next(iter(table.known.values()))
    for node in range(4):
        for signer in (9, 10):
            vote = signed_vote(signer, Phase.COMMIT, 0, 1, block.link, block.parent_link)
            table.hear(node, heard(signer, vote))
    assert table.heights() == [0] * 4
    assert "stranger" in table.seats[NodeId(0)].notes


def test_a_later_epoch_is_a_hint_and_an_earlier_one_is_silence() -> None:
    table = Drained(last=1)
    table.finish()
    table.turn(0)
    for epoch, told in ((0, []), (2, [engine_api.EpochAhead(NodeId(2))])):
        standing = StatusReport(Epoch(epoch), View(5), True, Height(9))
        assert table.hear(0, heard(2, standing)) == told
    final = table.seats[NodeId(0)].disk.final
    assert final is not None
    assert table.hear(0, heard(2, Decided(final))) == []
