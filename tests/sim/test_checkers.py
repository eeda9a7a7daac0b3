"""Tests for the simulator's own components: torn files, rolled-back disks that a node must refuse,
and the checker of Raft messages.
"""

from dataclasses import replace
from random import Random
from typing import Any

import pytest

from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD, DoubleSignGuard
from tallystick.consensus.raft.elections import vote_digest
from tallystick.consensus.raft.messages import (
    MESSAGE,
    AppendEntries,
    Countersignature,
    Message,
    RequestVote,
    RequestVoteReply,
)
from tallystick.network.wire.frames import Channel, pack
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.node.core.effects import DiskBatch
from tallystick.node.core.ledger import schema
from tallystick.node.core.replica import Replica
from tallystick.node.storage.memory_store import MemoryGuard
from tests.sim.checkers import Violation
from tests.sim.checkers.ballots import RaftMessageChecker
from tests.sim.clock import Clock
from tests.sim.disk import (
    RECORDS_PER_SYNC,
    PendingWrite,
    PowerLost,
    SimDisk,
    SimGuard,
    count_surviving_batches,
)
from tests.sim.plan import LATER_FROM, build_plan
from tests.sim.run import Simulation, run_seed

EPOCH, TERM, HEIGHT = Epoch(0), View(3), Height(5)
LINK, PARENT = Link(b"\x05" * 32), Link(b"\x04" * 32)


# -- disks -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("earlier", [0, 1, 2, 3])
def test_torn_guard_write_leaves_old_or_new_record(earlier: int) -> None:
    observed = set()
    for percent in range(0, 101, 5):
        guard = SimGuard()
        for number in range(earlier):
            guard.write(b"record %d" % number)
            guard.sync()
        before = guard.read()
        guard.tear_write(b"torn", percent / 100)
        assert guard.read() in (before, b"torn")
        observed.add(guard.read())
    assert len(observed) == 2


def test_power_failure_loses_unsynced_guard_records_only() -> None:
    disk = SimDisk()
    for token in range(RECORDS_PER_SYNC + 2):
        disk.hand_over(DiskBatch(token, {b"guard": b"%d" % token}, b"%d" % token), ())
        disk.write(1, lambda write: None)
    assert disk.guard.read() == b"%d" % (RECORDS_PER_SYNC + 1)
    disk.crash()
    assert disk.guard.read() == b"%d" % RECORDS_PER_SYNC
    assert disk.store.get(b"guard") == b"%d" % (RECORDS_PER_SYNC + 1)


def test_torn_write_keeps_batch_prefix_and_acknowledges_nothing() -> None:
    disk = SimDisk()
    released: list[PendingWrite] = []
    for token in range(4):
        disk.hand_over(DiskBatch(token, {b"%d" % token: b"x"}, b"guard"), ())
    disk.crash_point, disk.tear_at = "torn batch", 0.6
    with pytest.raises(PowerLost):
        disk.write(4, released.append)
    disk.crash()
    assert released == []
    assert [disk.store.get(b"%d" % token) for token in range(4)] == [b"x", b"x", None, None]
    assert disk.guard.read() is None


def test_node_ignoring_double_sign_guard_is_detected_after_rollback() -> None:
    """The simulator restarts every node with an older database. A replica that ignored its guard
    would vote twice.
    """
    plan = replace(
        build_plan(1), faults=("rolled-back-disk",), fault_every_ms=200, hostile={}, members=4
    )
    assert run_seed(1, plan=plan).violation is None
    simulation = Simulation(plan)
    simulation.run_fault_phase()
    assert simulation.world.refusals > 0

    def make_guardless_replica(
        genesis: Any, store: Any, signer: Any, guard: Any, *rest: Any
    ) -> Replica:
        return Replica(genesis, store, signer, MemoryGuard(store.get(schema.GUARD)), *rest)

    violation = run_seed(1, make_guardless_replica, plan=plan).violation
    assert violation is not None
    assert violation.invariant == "I5"


def test_disk_error_halts_node_and_restart_loses_nothing() -> None:
    faults = ("read-error", "write-error", "full-disk")
    plan = replace(build_plan(LATER_FROM + 1), faults=faults, fault_every_ms=300, hostile={})
    simulation = Simulation(plan)
    simulation.run_fault_phase()
    assert simulation.world.halts > 3
    simulation.run_recovery_phase()
    simulation.run_final_checks()


# -- clocks ----------------------------------------------------------------------------------------


def test_clock_rollback_pauses_time_without_delaying_wakeup() -> None:
    clock = Clock()
    before = clock.read(1_000)
    clock.jump(-300)
    assert clock.read(1_100) == before
    wait_ms = clock.true_ms_until(before + 10, 1_100)
    assert wait_ms == 210
    assert clock.read(1_100 + wait_ms) == before + 10


# -- Raft messages ---------------------------------------------------------------------------------


def encode_frame(message: Message) -> bytes:
    return pack(Channel.CONSENSUS, MESSAGE.encode(message))


def vote_reply_frame(granted: bool = True) -> bytes:
    return encode_frame(RequestVoteReply(EPOCH, TERM, False, granted))


def guard_after_vote(candidate: int) -> bytes:
    guard = DoubleSignGuard(EPOCH, None)
    assert guard.may_change_view(TERM, vote_digest(NodeId(candidate)))
    return guard.encode_next_record()


def guard_after_append() -> bytes:
    guard = DoubleSignGuard(EPOCH, None)
    assert guard.may_prepare(TERM, HEIGHT, LINK, PARENT, PARENT)
    assert guard.may_commit(TERM, HEIGHT, LINK)
    return guard.encode_next_record()


def checker_with_leader() -> RaftMessageChecker:
    """Return a checker in which validator 0 of three has won term 3."""
    ballots = RaftMessageChecker(3, 2)
    request = RequestVote(EPOCH, TERM, False, View(0), Height(0), Height(0), False)
    ballots.check_sent_frame(0, None, encode_frame(request), guard_after_vote(0), {})
    ballots.check_sent_frame(1, 0, vote_reply_frame(), guard_after_vote(0), {})
    return ballots


def test_second_vote_in_term_is_detected() -> None:
    ballots = checker_with_leader()
    ballots.check_sent_frame(1, 0, vote_reply_frame(), guard_after_vote(0), {})  # a retransmission
    with pytest.raises(Violation, match=r"I5.*second vote"):
        ballots.check_sent_frame(1, 2, vote_reply_frame(), guard_after_vote(2), {})


def test_non_durable_vote_is_detected() -> None:
    with pytest.raises(Violation, match="I5"):
        RaftMessageChecker(3, 2).check_sent_frame(1, 0, vote_reply_frame(), None, {})
    with pytest.raises(Violation, match="I5"):
        RaftMessageChecker(3, 2).check_sent_frame(
            1,
            0,
            vote_reply_frame(),
            GUARD_RECORD.encode(GUARD_RECORD.decode(guard_after_vote(2))),
            {},
        )


def test_leader_must_have_majority_and_be_unique() -> None:
    append = encode_frame(AppendEntries(EPOCH, TERM, Height(0), View(0), (), Height(0), 0))
    checker_with_leader().check_sent_frame(0, 1, append, None, {})
    with pytest.raises(Violation, match="I1"):
        RaftMessageChecker(3, 2).check_sent_frame(0, 1, append, None, {})
    ballots = checker_with_leader()
    ballots.check_sent_frame(0, 1, append, None, {})
    with pytest.raises(Violation, match=r"I1.*both lead"):
        ballots.check_sent_frame(2, 1, append, None, {})


def test_commit_and_countersignature_require_durable_majority() -> None:
    append = encode_frame(AppendEntries(EPOCH, TERM, HEIGHT, TERM, (), HEIGHT, 0))
    vote = encode_frame(Countersignature(EPOCH, TERM, HEIGHT, LINK, PARENT, bytes(64)))
    for message, recipient in ((append, 1), (vote, None)):
        ballots = checker_with_leader()
        ballots.on_guard_written(0, guard_after_append())
        with pytest.raises(Violation, match="I4"):
            ballots.check_sent_frame(0, recipient, message, guard_after_append(), {})
        ballots = checker_with_leader()
        ballots.on_guard_written(0, guard_after_append())
        ballots.on_guard_written(1, guard_after_append())
        ballots.check_sent_frame(0, recipient, message, guard_after_append(), {})


def test_replaced_countersigned_block_is_detected() -> None:
    ballots = checker_with_leader()
    ballots.on_guard_written(0, guard_after_append())
    ballots.on_guard_written(1, guard_after_append())
    vote = encode_frame(Countersignature(EPOCH, TERM, HEIGHT, LINK, PARENT, bytes(64)))
    ballots.check_sent_frame(1, None, vote, guard_after_append(), {})
    ballots.check_no_commit_lost({HEIGHT: LINK})
    with pytest.raises(Violation, match="I3"):
        ballots.check_no_commit_lost({HEIGHT: PARENT})


# -- disks -----------------------------------------------------------------------------------------


def test_partial_write_is_read_up_to_first_gap() -> None:
    batch_counts = {count_surviving_batches([3_000] * 4, Random(seed)) for seed in range(50)}
    assert batch_counts == {
        0,
        1,
        2,
        4,
    }  # depends on the first hole among three pages of 4,096 bytes
    assert count_surviving_batches([1], Random(0)) in (0, 1)
