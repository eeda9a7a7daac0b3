"""Tests for the human-readable descriptions of consensus stalls."""

import pytest

from tallystick.consensus.stall_status import Phase, WaitStatus
from tallystick.network.wire.ids import NodeId
from tallystick.node.api.stall_messages import describe_wait

NAMES = {number: f"bank-{letter}" for number, letter in enumerate("abcd")}


def describe(phase: Phase, needed: int, *awaited: int) -> str:
    waiting = WaitStatus(phase, tuple(map(NodeId, awaited)), needed, 0, 8, "people: read the log")
    return describe_wait(waiting, NAMES)


@pytest.mark.parametrize(
    ("phase", "needed", "awaited", "sentence"),
    [
        (Phase.CONNECTIONS, 1, (2, 3), "a connection to one of bank-c, bank-d"),
        (Phase.CONNECTIONS, 2, (1, 2, 3), "connections to two of bank-b, bank-c, bank-d"),
        (Phase.CONNECTIONS, 2, (2, 3), "connections to bank-c and bank-d"),
        (Phase.CONNECTIONS, 1, (3,), "a connection to bank-d"),
        (Phase.COMMITS, 1, (2, 3), "a commit vote from one of bank-c, bank-d"),
        (Phase.PREPARES, 3, (1, 2, 3), "prepare votes from bank-b, bank-c and bank-d"),
        (Phase.VIEW_CHANGES, 1, (3,), "a view-change message from bank-d"),
        (Phase.PROPOSAL, 1, (0,), "a proposal from bank-a"),
        (Phase.TIP, 1, (1, 2), "the view's latest block from one of bank-b, bank-c"),
        (Phase.LEADER, 1, (1, 2), "one of bank-b, bank-c to become the leader"),
        (Phase.ELECTION_VOTES, 1, (1, 2), "an election vote from one of bank-b, bank-c"),
        (
            Phase.ROLLBACK_CHECK,
            2,
            (1, 2, 3),
            "responses from two of bank-b, bank-c, bank-d about what this node's key has signed",
        ),
        (Phase.CATCH_UP, 0, (), "final blocks from any validator"),
        (Phase.BODIES, 1, (9,), "transaction bodies from validator 9"),
        (Phase.JUDGEMENT, 1, (1,), "bank-b to validate the proposed block"),
        (Phase.CLOCK, 1, (0,), "the proposed block's time, which is ahead of this node's clock"),
        (Phase.DISK, 1, (0,), "the disk of bank-a"),
        (Phase.PEOPLE, 0, (), "people: read the log"),
    ],
)
def test_wait_description_matches_phase(
    phase: Phase, needed: int, awaited: tuple[int, ...], sentence: str
) -> None:
    assert describe(phase, needed, *awaited) == sentence


@pytest.mark.parametrize("phase", Phase)
@pytest.mark.parametrize("needed", [1, 2])
def test_every_phase_names_awaited_validators(phase: Phase, needed: int) -> None:
    description = describe(phase, needed, 1, 2, 3)
    assert "{" not in description
    if phase not in (Phase.CLOCK, Phase.PEOPLE):
        count = "one" if needed == 1 else "two"
        assert f"{count} of bank-b, bank-c, bank-d" in description


def test_large_counts_use_digits() -> None:
    names = {number: f"m{number}" for number in range(20)}
    waiting = WaitStatus(Phase.COMMITS, tuple(map(NodeId, range(20))), 13, 0, 8, "")
    assert describe_wait(waiting, names).startswith("commit votes from 13 of m0, m1")
