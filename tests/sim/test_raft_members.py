"""Tests a Raft validator replacement with crashes, torn writes, partitions and disk rollbacks
around the epoch boundary.

The usual invariants hold within each epoch. No validator may vote, acknowledge or sign in an epoch
that excludes it.
"""

from dataclasses import replace

import pytest

from tallystick.consensus.raft.messages import (
    MESSAGE,
    AppendEntries,
)
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger.block_data import decode_block
from tallystick.node.core.replica import Replica
from tests.selection import mark_long_after
from tests.sim import kernel
from tests.sim.checkers.epochs import BallotsByEpoch
from tests.sim.hosts import Host
from tests.sim.plan import Plan, build_plan
from tests.sim.spare_world import SpareSimulation, SpareWorld

SEEDS = (30_001, 30_003, 30_005, 30_006, 30_009, 30_010, 30_013, 30_017)


def has_closing_block(append: AppendEntries) -> bool:
    last_block = decode_block(append.entries[-1].block)
    return last_block is not None and last_block.closes


class RaftWorld(SpareWorld):
    def __init__(self, plan: Plan, make_replica: kernel.MakeReplica = Replica) -> None:
        super().__init__(plan, make_replica)
        self.kills_closer = False
        """Whether the first sender of a closing block crashes just afterwards. Its messages still
        arrive.
        """

    def _send(self, host: Host, to: NodeId | None, frame: bytes) -> None:
        super()._send(host, to, frame)
        if self.kills_closer and frame[0] == Channel.CONSENSUS:
            message = MESSAGE.decode(frame[1:])
            if (
                isinstance(message, AppendEntries)
                and message.entries
                and has_closing_block(message)
            ):
                self.kills_closer = False
                self.schedule(1, lambda: self.crash(host, 1_500))


class RaftSpareSimulation(SpareSimulation):
    world_class = RaftWorld

    @property
    def ballots(self) -> BallotsByEpoch:
        return self.world.votes  # type: ignore[return-value]


def plan_for(seed: int) -> Plan:
    """Return the seed's plan with at least three validators and enough time for a change and its
    aftermath.
    """
    plan = build_plan(seed, "raft")
    if plan.members < 3:
        clocks = dict.fromkeys(range(3), 0)
        plan = replace(plan, members=3, clock_offset_ms=clocks, clock_drift_ppm=clocks)
    return replace(plan, chaos_ms=max(plan.chaos_ms, 4_000))


def run_simulation(seed: int) -> RaftSpareSimulation:
    simulation = RaftSpareSimulation(plan_for(seed))
    simulation.run_fault_phase()
    simulation.run_recovery_phase()
    simulation.run_final_checks()
    return simulation


@pytest.mark.parametrize("seed", mark_long_after(SEEDS, 1))
def test_raft_replaces_validator_under_faults(seed: int) -> None:
    simulation = run_simulation(seed)
    voting = simulation._voting_replicas()
    assert {core.ledger.members.epoch for core in voting} == {1}, "this seed changes its members"
    assert simulation.replaced not in {core.node_id for core in voting}
    assert simulation.plan.members in simulation.ballots.of(1).highest_terms, (
        "the spare has promised something"
    )


@pytest.mark.parametrize(
    ("seed", "level"), [(30_003, NEWEST), (30_004, NEWEST), (30_011, NEWEST), (30_010, 9)]
)
def test_next_leader_adopts_closing_block_after_crash(seed: int, level: int) -> None:
    simulation = RaftSpareSimulation(replace(plan_for(seed), level=level))
    simulation.world.kills_closer = True  # type: ignore[attr-defined]
    simulation.run_fault_phase()
    simulation.run_recovery_phase()
    simulation.run_final_checks()
    assert {core.ledger.members.epoch for core in simulation._voting_replicas()} == {1}
    assert simulation.ballots.adopted_count
