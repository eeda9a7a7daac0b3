"""Tests that the conformance checker accepts exactly what the specification allows, for single
statements and whole simulations.
"""

import pytest

from tallystick.consensus.pbft.messages import MESSAGE, Message, ViewChange, Vote
from tallystick.consensus.raft import messages as raft
from tallystick.network.wire.ids import Epoch, Height, NodeId, View
from tallystick.network.wire.vote_signing import Phase
from tests.sim.checkers.votes import PbftVoteChecker
from tests.sim.plan import build_plan
from tests.sim.run import Simulation
from tests.spec import raft_witness
from tests.spec.pbft_witness import PbftChecker, SpecViolation
from tests.unit.consensus.pbft.cluster import GENESIS, build_signed_vote, decode_block, make_block

ONE, OTHER = make_block(1, GENESIS, "one"), make_block(1, GENESIS, "other")
TWO = make_block(2, ONE.link, "two")
EPOCH = Epoch(0)


def make_vote(signer: int, phase: Phase, view: int = 0, block: object = ONE) -> Vote:
    assert isinstance(block, type(ONE))
    return build_signed_vote(signer, phase, view, block.height, block.link, block.parent_link)


def send_message(checker: PbftChecker, signer: int, message: Message) -> None:
    checker.said(signer, MESSAGE.encode(message))


def make_prepared_checker() -> PbftChecker:
    checker = PbftChecker(4, GENESIS, decode_block)
    for signer in (0, 1, 2):
        send_message(checker, signer, make_vote(signer, Phase.PREPARE))
    return checker


def make_view_change(signer: int, view: int) -> ViewChange:
    return ViewChange(EPOCH, View(view), NodeId(signer), None, bytes(64))


def test_commit_requires_prepare_in_same_view() -> None:
    checker = make_prepared_checker()
    send_message(checker, 0, make_vote(0, Phase.COMMIT))
    with pytest.raises(SpecViolation, match="did not prepare"):
        send_message(checker, 1, make_vote(1, Phase.COMMIT, block=OTHER))


@pytest.mark.parametrize(
    ("second", "why"),
    [
        (make_vote(0, Phase.PREPARE, block=OTHER), "two blocks"),
        (make_vote(0, Phase.PREPARE, view=1, block=TWO), "out of turn"),
    ],
)
def test_second_prepare_must_extend_first(second: Vote, why: str) -> None:
    checker = make_prepared_checker()
    send_message(checker, 0, make_vote(0, Phase.PREPARE))  # a retransmission
    with pytest.raises(SpecViolation, match=why):
        send_message(checker, 0, second)
    send_message(checker, 0, make_vote(0, Phase.PREPARE, block=TWO))


def test_vote_after_leaving_view_is_violation() -> None:
    checker = make_prepared_checker()
    send_message(checker, 0, make_view_change(0, 1))
    with pytest.raises(SpecViolation, match="after it left"):
        send_message(checker, 0, make_vote(0, Phase.COMMIT))


def test_view_change_must_carry_committed_certificate() -> None:
    checker = make_prepared_checker()
    send_message(checker, 0, make_vote(0, Phase.COMMIT))
    with pytest.raises(SpecViolation, match="knows"):
        send_message(checker, 0, make_view_change(0, 1))


def test_raft_checker_rejects_double_votes_and_false_acks() -> None:
    checker = raft_witness.RaftChecker(3, decode_block)
    zero, term = Height(0), View(1)

    def send_raft_message(sender: int, message: raft.Message, to: int | None = None) -> None:
        checker.said(sender, raft.MESSAGE.encode(message), to)

    for candidate in (0, 1):
        send_raft_message(
            candidate, raft.RequestVote(EPOCH, term, False, View(0), zero, zero, False)
        )
    send_raft_message(2, raft.RequestVoteReply(EPOCH, term, False, True), to=0)
    with pytest.raises(SpecViolation, match="votes for"):
        send_raft_message(2, raft.RequestVoteReply(EPOCH, term, False, True), to=1)
    row = raft.LogEntry(term, ONE.data)
    send_raft_message(0, raft.AppendEntries(EPOCH, term, zero, View(0), (row,), zero, 0))
    with pytest.raises(SpecViolation, match="lead"):
        send_raft_message(1, raft.AppendEntries(EPOCH, term, zero, View(0), (row,), zero, 0))
    send_raft_message(2, raft.AppendAck(EPOCH, term, Height(1), 0, zero))
    with pytest.raises(SpecViolation, match="nobody sent"):
        send_raft_message(2, raft.AppendAck(EPOCH, term, Height(2), 0, zero))


def test_simulator_passes_signed_messages_to_conformance_checker() -> None:
    simulation = Simulation(build_plan(23))
    simulation.run_fault_phase()
    votes = simulation.world.votes
    assert isinstance(votes, PbftVoteChecker)
    assert votes.witness.statements > 50
