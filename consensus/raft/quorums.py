"""Quorum arithmetic for Raft votes and acknowledgements (Ongaro's thesis, sections 3.3 and 4.3).

A joint configuration requires separate majorities of the old and the new voters; a majority of
their union is not enough. This module is tested against the published tables of etcd-io/raft
(`quorum/testdata`). `consensus.raft.membership` defines the voters.
"""

from collections.abc import Collection, Mapping
from enum import Enum
from typing import TypeVar

from tallystick.network.proofs.quorum_certificates import raft_quorum_size

Member = TypeVar("Member", bound=int)


class Tally(Enum):
    """The state of an election."""

    WON = "won"
    PENDING = "pending"
    """The outstanding votes can still decide the election."""
    LOST = "lost"
    """The election cannot be won, regardless of the outstanding votes."""


def tally_votes(voters: Collection[Member], votes: Mapping[Member, bool]) -> Tally:
    """Return the state of an election among `voters`, ignoring votes from other nodes.

    An election without voters is won, so that an empty half has no effect in a joint configuration.
    """
    granted = sum(votes.get(voter) is True for voter in voters)
    outstanding = sum(voter not in votes for voter in voters)
    if not voters or granted >= raft_quorum_size(len(voters)):
        return Tally.WON
    return Tally.PENDING if granted + outstanding >= raft_quorum_size(len(voters)) else Tally.LOST


def tally_joint_votes(
    voters: Collection[Member], outgoing: Collection[Member], votes: Mapping[Member, bool]
) -> Tally:
    """Return the state of an election in a joint configuration: won if both halves are won, and
    lost if either is lost.
    """
    halves = {tally_votes(voters, votes), tally_votes(outgoing, votes)}
    if Tally.LOST in halves:
        return Tally.LOST
    return Tally.WON if halves == {Tally.WON} else Tally.PENDING


def committed_index(voters: Collection[Member], acknowledged: Mapping[Member, int]) -> int | None:
    """Return the highest index that a majority has acknowledged, or None if there are no voters. A
    voter missing from `acknowledged` counts as 0.
    """
    if not voters:
        return None
    indexes = sorted((acknowledged.get(voter, 0) for voter in voters), reverse=True)
    return indexes[raft_quorum_size(len(voters)) - 1]


def joint_committed_index(
    voters: Collection[Member], outgoing: Collection[Member], acknowledged: Mapping[Member, int]
) -> int | None:
    """Return the highest index acknowledged by a majority in both halves of a joint
    configuration.
    """
    halves = [committed_index(half, acknowledged) for half in (voters, outgoing)]
    return min((index for index in halves if index is not None), default=None)
