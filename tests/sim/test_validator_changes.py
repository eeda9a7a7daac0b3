"""Tests that the simulator generates validator set changes under faults, and that its checkers
detect violations.

`test_seeds` runs the seeds themselves. `test_members` and `test_raft_members` each run one change
in a custom scenario.
"""

from dataclasses import replace

import pytest
from msgspec.structs import replace as with_fields

from tallystick.consensus.accountability.double_sign_guard import DoubleSignGuard
from tallystick.consensus.pbft.messages import MESSAGE as PBFT_MESSAGE
from tallystick.consensus.pbft.messages import Vote
from tallystick.consensus.raft.messages import MESSAGE as RAFT_MESSAGE
from tallystick.consensus.raft.messages import RequestVote
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire.blocks import NO_CHANGE
from tallystick.network.wire.frames import Channel, pack
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, vote_message
from tallystick.node.core.ledger.block_record import BlockRecord
from tests.sim.checkers import Violation
from tests.sim.checkers.epochs import BallotsByEpoch, VotesByEpoch
from tests.sim.member_change_plan import BOUNDARY_FAULTS, JOINER_KINDS, KINDS
from tests.sim.plan import (
    LATER_FROM,
    MEMBER_CHANGES_FROM,
    Engine,
    build_plan,
)
from tests.sim.run import Simulation
from tests.sim.single_change import plan_with_change, run_plan

ENGINES = ["pbft", "raft"]


@pytest.fixture(scope="module", params=ENGINES)
def swapped_run(request: pytest.FixtureRequest) -> Simulation:
    """Return a run in which the leader was replaced by a validator that lost its disk at the epoch
    boundary.
    """
    return run_plan(plan_with_change(request.param, "swap", leaver="leader", newcomer="wiped"))


# -- generated plans -------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
def test_new_seeds_cover_every_kind_of_validator_change(engine: Engine) -> None:
    plans = [
        build_plan(seed, engine) for seed in range(MEMBER_CHANGES_FROM, MEMBER_CHANGES_FROM + 20)
    ]
    changes = [change for plan in plans for change in plan.changes]
    assert 12 <= sum(bool(plan.changes) for plan in plans) < 20
    assert {change.kind for change in changes} == set(KINDS)
    assert {fault for change in changes for fault in change.around} == set(BOUNDARY_FAULTS)
    assert {change.newcomer for change in changes} == set(JOINER_KINDS)
    assert {change.leaver for change in changes} == {"leader", "hostile", "anybody"}
    assert any(change.lost for change in changes)
    assert any(change.cut_before for change in changes)
    assert any(plan.hostile for plan in plans) == (engine == "pbft")
    assert max(len(plan.changes) for plan in plans) > 1


@pytest.mark.parametrize("engine", ENGINES)
def test_old_seeds_generate_no_validator_changes(engine: Engine) -> None:
    """Existing seeds must not change, so that past failures stay reproducible."""
    for seed in (*range(1, 200), LATER_FROM, 40_000, 100_276, 1_000_000, MEMBER_CHANGES_FROM - 1):
        assert not build_plan(seed, engine).changes


# -- runs ------------------------------------------------------------------------------------------


def test_leader_is_replaced_by_validator_with_wiped_disk(swapped_run: Simulation) -> None:
    fault_counts = swapped_run.nemesis.fault_counts
    assert fault_counts["change: leader removed"] == fault_counts["change: settled"] == 1
    assert fault_counts["change: newcomer wiped"] == 1
    (change,) = swapped_run.plan.changes
    epochs = swapped_run.world.epochs
    assert epochs.epoch == 1
    assert set(change.ids) <= set(epochs.get_validator_ids(1))
    votes = swapped_run.world.votes
    assert isinstance(votes, VotesByEpoch | BallotsByEpoch)
    assert votes.latest[change.ids[0]] == 1, "the newcomer has promised something"


@pytest.mark.parametrize("engine", ENGINES)
def test_lost_machine_is_replaced_by_spare_with_empty_disk(
    engine: Engine,
) -> None:
    simulation = run_plan(
        plan_with_change(engine, "spare", leaver="anybody", newcomer="late", lost=True)
    )
    fault_counts = simulation.nemesis.fault_counts
    assert (
        fault_counts["change: machine lost"]
        == fault_counts["change: joins with an empty disk"]
        == 1
    )
    (lost,) = [host for host in simulation.world.hosts if host.lost]
    assert lost.core is None
    assert lost.node not in simulation.world.epochs.get_validator_ids(1)


def test_removed_byzantine_validator_votes_are_ignored() -> None:
    plan = plan_with_change("pbft", "swap", leaver="hostile", newcomer="follows")
    simulation = run_plan(replace(plan, hostile={1: "selective"}))
    assert simulation.nemesis.fault_counts["change: votes from a removed validator"] > 10
    assert 1 not in simulation.world.epochs.get_validator_ids(1)


# -- checkers detect violations --------------------------------------------------------------------


def find_first_certified_block(simulation: Simulation) -> tuple[int, BlockRecord]:
    """Return the height and record of the first block of epoch 1 that has its own quorum
    certificate, from a validator's ledger.
    """
    (closing_height,) = simulation.world.epochs.closing_heights
    core = simulation._voting_replicas()[0]
    for height in range(closing_height + 1, simulation.world.chain.height):
        record = core.ledger.block(height)
        if record is not None and record.certificate.height == height:
            return height, record
    raise AssertionError("no block of the new epoch has a certificate of its own")


def test_checker_detects_invalid_certificates(swapped_run: Simulation) -> None:
    world, (height, record) = swapped_run.world, find_first_certified_block(swapped_run)
    world.epochs.check_certificate("node", height, record)
    (removed,) = set(world.epochs.get_validator_ids(0)) - set(world.epochs.get_validator_ids(1))
    first, *others = record.certificate.votes
    message = vote_message(
        swapped_run.purse.chain,
        0,
        Epoch(1),
        record.certificate.view,
        Height(height),
        Phase.COMMIT,
        record.certificate.link,
        record.certificate.parent_link,
    )
    removed_vote = CertVote(NodeId(removed), world.keys.sign(removed, message))
    with_removed_vote = with_fields(record.certificate, votes=(removed_vote, *others))
    with pytest.raises(Violation, match=rf"P27.*\[{removed}\] vote for"):
        world.epochs.check_certificate("node", height, with_certificate(record, with_removed_vote))
    forged = with_fields(
        record.certificate, votes=(with_fields(first, signature=bytes(64)), *others)
    )
    with pytest.raises(Violation, match=r"I2.*forged vote"):
        world.epochs.check_certificate("node", height, with_certificate(record, forged))
    below_quorum = with_fields(record.certificate, votes=(first,))
    with pytest.raises(Violation, match=r"I2.*no quorum"):
        world.epochs.check_certificate("node", height, with_certificate(record, below_quorum))
    wrong_epoch = with_fields(record.certificate, epoch=Epoch(0))
    with pytest.raises(Violation, match=r"I2.*certified in 0"):
        world.epochs.check_certificate("node", height, with_certificate(record, wrong_epoch))


def with_certificate(record: BlockRecord, certificate: Certificate) -> BlockRecord:
    return with_fields(record, certificate=certificate)


def test_checker_detects_epoch_close_without_change(
    swapped_run: Simulation,
) -> None:
    epochs = swapped_run.world.epochs
    height, record = find_first_certified_block(swapped_run)
    forged_record = with_fields(record, result=with_fields(record.result, next_epoch=b"\x01" * 32))
    with pytest.raises(Violation, match=r"I2.*closes its epoch: True, for 0 changes"):
        epochs.apply_block(height, forged_record, [], follows_moves=False)
    core = swapped_run._voting_replicas()[0]
    closing_block = core.ledger.block(epochs.closing_heights[0])
    assert closing_block is not None
    assert closing_block.result.next_epoch != NO_CHANGE


def test_checker_detects_votes_outside_validators_epoch(
    swapped_run: Simulation,
) -> None:
    world = swapped_run.world
    votes = world.votes
    assert isinstance(votes, VotesByEpoch | BallotsByEpoch)
    (removed,) = set(world.epochs.get_validator_ids(0)) - set(world.epochs.get_validator_ids(1))
    (added,) = set(world.epochs.get_validator_ids(1)) - set(world.epochs.get_validator_ids(0))
    remaining = min(set(world.epochs.get_validator_ids(1)) & set(votes.latest))
    durable = DoubleSignGuard(Epoch(1), None).encode_next_record()
    is_raft = swapped_run.plan.engine == "raft"
    for signer, epoch, message in (
        (removed, 1, "speaks in epoch 1 of"),
        (added, 0, "speaks in epoch 0 of"),
        (remaining, 0, "signs in epoch 0 after one of 1"),
        (remaining, 2, "somebody speaks in epoch 2"),
    ):
        frame = make_raft_vote_request(epoch) if is_raft else make_pbft_vote(epoch)
        with pytest.raises(Violation, match=f"P27.*{message}"):
            votes.check_sent_frame(signer, None, frame, durable, world.chain.links)


def make_pbft_vote(epoch: int) -> bytes:
    message = Vote(
        Phase.COMMIT,
        Epoch(epoch),
        View(0),
        Height(9),
        Link(b"\x01" * 32),
        Link(b"\x02" * 32),
        bytes(64),
    )
    return pack(Channel.CONSENSUS, PBFT_MESSAGE.encode(message))


def make_raft_vote_request(epoch: int) -> bytes:
    message = RequestVote(Epoch(epoch), View(9), False, View(0), Height(0), Height(0), False)
    return pack(Channel.CONSENSUS, RAFT_MESSAGE.encode(message))
