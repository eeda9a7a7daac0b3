"""Tests for PBFT epoch changes. No block extends an epoch's last block, and only the double-sign
guard carries over to the next engine.
"""

from dataclasses import replace

import pytest
from msgspec.structs import replace as changed

from tallystick.common.errors import InvariantError
from tallystick.consensus import engine_api
from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD, DoubleSignGuard
from tallystick.consensus.engine_api import Block, RestoredState, Setup
from tallystick.consensus.pbft import Pbft
from tallystick.consensus.pbft.messages import (
    Decided,
    Proposal,
    StatusReport,
    ViewChange,
    Vote,
    get_message_epoch,
)
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, build_proposal_message
from tests.unit.consensus.pbft.cluster import (
    CHAIN,
    Keys,
    PbftCluster,
    build_signed_vote,
    decode_block,
    is_commit,
    make_block,
    message_event,
)


def decode_epoch_block(data: bytes) -> Block | None:
    """Decode a test block. A block whose name starts with "last" closes its epoch."""
    block = decode_block(data)
    return block and changed(block, closes=b"last" in block.data)


def build_epoch_block(height: int, parent: Link, name: str) -> Block:
    return changed(make_block(height, parent, name), closes=name.startswith("last"))


class EpochCluster(PbftCluster):
    """A test cluster in which the block at height `last` closes epoch 0. `turn` starts the next
    epoch's engines, as the replica would.
    """

    def __init__(
        self, closing_height: int, members: int = 4, pipeline: int = 2, block_max: int = 1
    ) -> None:
        self.closing_height = closing_height
        super().__init__(members, pipeline, block_max)

    def setup(self, node: NodeId) -> Setup:
        return replace(super().setup(node), describe=decode_epoch_block)

    def _apply_effect(
        self, validator: object, effect: engine_api.Effect
    ) -> engine_api.Event | None:
        if isinstance(effect, engine_api.MakeBlock) and effect.height == self.closing_height:
            return engine_api.BlockMade(
                effect.parent_link, build_epoch_block(effect.height, effect.parent_link, "last"), 1
            )
        return super()._apply_effect(validator, effect)  # type: ignore[arg-type]

    def start_next_epoch(self, *nodes: int) -> None:
        """Start epoch 1, with validators 0, 2, 3 and 9, on nodes that have the last block of epoch
        0.
        """
        for node in nodes:
            validator = self.validators[NodeId(node)]
            disk = validator.disk
            assert disk.height == self.closing_height
            disk.record = None
            members = {NodeId(member): bytes([member]) * 32 for member in (0, 2, 3, 9)}
            setup = replace(self.setup(validator.node), epoch=Epoch(1), vote_keys=members)
            restored = RestoredState(None, disk.guard, disk.final, disk.height, disk.link, ())
            validator.engine = Pbft(setup, Keys(validator.node), restored, self.now_ms)
            self.connect(node)

    def finish_epoch(self) -> None:
        """Run until every validator has the last block of epoch 0."""
        self.handle_event(0, engine_api.WorkWaiting(9, 9, 9))
        self.deliver()
        assert self.heights() == [self.closing_height] * self.members


# -- the epoch boundary --


@pytest.mark.parametrize("pipeline", [1, 2, 3, 8])
def test_epoch_changes_while_pipeline_is_full(pipeline: int) -> None:
    """P18: no validator proposes, validates or votes above the block that closes the epoch, however
    many transactions are pending.
    """
    cluster = EpochCluster(closing_height=3, pipeline=pipeline)
    cluster.handle_event(0, engine_api.WorkWaiting(9, 9, 9))
    proposals: list[Proposal] = []
    votes: list[Vote] = []
    for _ in range(200):
        proposals += cluster.queued_messages(Proposal)
        votes += cluster.queued_messages(Vote)
        cluster.deliver(rounds=1)
        cluster.handle_event(0, engine_api.WorkWaiting(9, 9, 9))
    blocks = [decode_epoch_block(proposal.block) for proposal in proposals]
    assert max(block.height for block in blocks if block) == 3
    assert max(vote.height for vote in votes) == 3
    assert all(
        request.block.height <= 3
        for validator in cluster.validators.values()
        for request in validator.judged
    )
    assert cluster.heights() == [3] * 4
    assert cluster.chains_agree()
    status = cluster.engine(0).status()
    assert status.in_flight == 0


def propose_after_closing_block(cluster: EpochCluster) -> Proposal:
    """Return a proposal that extends the epoch's last block, as a malicious leader could send."""
    closing_block = next(
        block for block in cluster.blocks.values() if block.height == cluster.closing_height
    )
    child = make_block(cluster.closing_height + 1, closing_block.link, "child")
    fields = (CHAIN, 0, Epoch(0), View(0), child.height, child.link, child.parent_link)
    return Proposal(
        Epoch(0), View(0), child.data, Keys(NodeId(0)).sign(build_proposal_message(*fields))
    )


@pytest.mark.parametrize("final", [False, True])
def test_child_of_epoch_closing_block_is_not_validated(final: bool) -> None:
    cluster = EpochCluster(closing_height=1)
    cluster.handle_event(0, engine_api.WorkWaiting(1, 1, 1))
    cluster.deliver(lambda _, __, message: final or not is_commit(message))
    assert cluster.heights() == [int(final)] * 4
    for node in (1, 2, 3):
        validation_count = len(cluster.validators[NodeId(node)].judged)
        effects = cluster.handle_event(node, message_event(0, propose_after_closing_block(cluster)))
        assert not [effect for effect in effects if isinstance(effect, engine_api.SendMessage)]
        assert len(cluster.validators[NodeId(node)].judged) == validation_count


def test_prepared_closing_block_still_closes_epoch() -> None:
    cluster = EpochCluster(closing_height=1)
    cluster.handle_event(0, engine_api.WorkWaiting(1, 1, 1))
    cluster.deliver(lambda _, __, message: not is_commit(message))
    assert cluster.heights() == [0] * 4
    for node in cluster.validators:
        cluster.handle_event(node, engine_api.WorkWaiting(5, 5, 5))
    cluster.run(400)
    assert cluster.heights() == [1] * 4
    assert len({validator.disk.link for validator in cluster.validators.values()}) == 1
    assert all(
        request.block.height == 1
        for validator in cluster.validators.values()
        for request in validator.judged
    )


def test_lost_closing_proposal_does_not_close_epoch() -> None:
    cluster = EpochCluster(closing_height=1)
    cluster.handle_event(0, engine_api.WorkWaiting(1, 1, 1))
    cluster.drop_messages()
    cluster.closing_height = 99
    for node in cluster.validators:
        cluster.handle_event(node, engine_api.WorkWaiting(5, 5, 5))
    cluster.run(600)
    assert min(cluster.heights()) >= 2


# -- the next epoch's engine --


def test_next_epoch_starts_at_view_zero_without_certificate() -> None:
    cluster = EpochCluster(closing_height=2)
    cluster.finish_epoch()
    cluster.start_next_epoch(0, 2, 3)
    engine = cluster.engine(2)
    assert (engine.status().view, engine.status().final_height) == (0, 2)
    cluster.drop_messages()
    cluster.leave_view(2)
    (change,) = cluster.queued_messages(ViewChange, sender=2)
    assert (change.epoch, change.view, change.certificate) == (1, 1, None)


def test_next_epoch_continues_chain_with_new_quorum() -> None:
    cluster = EpochCluster(closing_height=1)
    cluster.finish_epoch()
    cluster.start_next_epoch(0, 2, 3)
    cluster.closing_height = 99
    cluster.drop_messages()
    for node in (0, 2, 3):
        cluster.handle_event(node, engine_api.PeerUp(NodeId(9)))
        cluster.handle_event(node, engine_api.WorkWaiting(2, 2, 2))
    cluster.deliver(lambda sender, to, _: {1, 9}.isdisjoint((sender, to)))
    height, removed_height, *others = cluster.heights()
    assert (removed_height, others) == (1, [height, height])
    assert height >= 2
    final = cluster.validators[NodeId(0)].disk.final
    assert final is not None
    assert final.epoch == 1


def test_previous_leader_can_lead_next_epoch() -> None:
    cluster = EpochCluster(closing_height=1)
    cluster.finish_epoch()
    guard = cluster.validators[NodeId(0)].disk.guard
    assert guard is not None
    cluster.start_next_epoch(0)
    effects = cluster.handle_event(0, engine_api.WorkWaiting(1, 1, 1))
    assert not [effect for effect in effects if isinstance(effect, engine_api.MakeBlock)]
    cluster.start_next_epoch(
        2, 3
    )  # only now can they report that it has signed nothing in this epoch
    effects = cluster.handle_event(0, engine_api.WorkWaiting(1, 1, 1))
    assert [effect for effect in effects if isinstance(effect, engine_api.MakeBlock)]
    record = GUARD_RECORD.decode(cluster.validators[NodeId(0)].disk.guard or b"")
    assert (record.epoch, record.sequence > GUARD_RECORD.decode(guard).sequence) == (1, True)
    # After a restart, the leader knows that it may already have proposed a block in this view.
    cluster.start_next_epoch(0)
    effects = cluster.handle_event(0, engine_api.WorkWaiting(1, 1, 1))
    assert not [effect for effect in effects if isinstance(effect, engine_api.MakeBlock)]


def test_guard_rejects_record_from_later_epoch() -> None:
    guard = DoubleSignGuard(3, None)
    unused = [guard.is_unused]
    guard.may_commit(View(0), Height(1), Link(bytes(32)))
    assert [*unused, guard.is_unused] == [True, False]
    record = guard.encode_next_record()
    assert DoubleSignGuard(4, record).is_unused
    assert not DoubleSignGuard(3, record).is_unused
    with pytest.raises(InvariantError, match="later epoch"):
        DoubleSignGuard(2, record)


def test_old_epoch_votes_are_ignored() -> None:
    cluster = EpochCluster(closing_height=1)
    cluster.finish_epoch()
    cluster.start_next_epoch(0, 2, 3)
    cluster.closing_height = 99
    cluster.drop_messages()
    block = make_block(2, cluster.validators[NodeId(0)].disk.link, "b")
    for phase in (Phase.PREPARE, Phase.COMMIT):
        for signer in (0, 2, 3):
            vote = build_signed_vote(signer, phase, 0, 2, block.link, block.parent_link)
            assert get_message_epoch(vote) == 0
            effects = cluster.handle_event(3, message_event(signer, vote))
            assert effects == []
    assert cluster.engine(3).status().final_height == 1


def test_spare_validator_votes_are_ignored_before_it_joins() -> None:
    cluster = EpochCluster(closing_height=1)
    cluster.handle_event(0, engine_api.WorkWaiting(1, 1, 1))
    cluster.deliver(lambda _, __, message: not is_commit(message))
    block = next(iter(cluster.blocks.values()))
    for node in range(4):
        for signer in (9, 10):
            vote = build_signed_vote(signer, Phase.COMMIT, 0, 1, block.link, block.parent_link)
            cluster.handle_event(node, message_event(signer, vote))
    assert cluster.heights() == [0] * 4
    assert "stranger" in cluster.validators[NodeId(0)].traces


def test_message_from_later_epoch_is_reported_and_earlier_one_is_ignored() -> None:
    cluster = EpochCluster(closing_height=1)
    cluster.finish_epoch()
    cluster.start_next_epoch(0)
    for epoch, expected in ((0, []), (2, [engine_api.EpochAhead(NodeId(2))])):
        report = StatusReport(Epoch(epoch), View(5), True, Height(9))
        assert cluster.handle_event(0, message_event(2, report)) == expected
    final = cluster.validators[NodeId(0)].disk.final
    assert final is not None
    assert cluster.handle_event(0, message_event(2, Decided(final))) == []
