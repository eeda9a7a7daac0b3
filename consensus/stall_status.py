"""Types that describe what an engine is waiting for: which validators, how many of them, since
when, and what would unblock it.

`consensus.pbft.stall_status` and `consensus.raft.stall_status` fill in these values. Votes are
counted before their signatures are verified, so a vote that is reported as received may still turn
out to be invalid. `node.core` decides whether a wait is too long and adds causes outside the
engine.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import Enum

from tallystick.network.wire.ids import NodeId


class Phase(Enum):
    """The step at which block production is stalled, either in consensus or elsewhere in the node.

    The values for the consensus engine are listed first.
    """

    PROPOSAL = "proposal"
    OWN_BLOCK = "own block"
    """This node is the leader and is still building the block."""
    JUDGEMENT = "judgement"
    """This node has not finished validating the leader's block."""
    PREPARES = "prepare votes"
    COMMITS = "commit votes"
    VIEW_CHANGES = "view-change messages"
    NEW_VIEW = "new view"
    TIP = "block of the view's tip"
    APPEND_ACKS = "append acknowledgements"
    COUNTERSIGNATURES = "countersignatures"
    ELECTION_VOTES = "votes of an election"
    LEADER = "leader"
    CONNECTIONS = "quorum of connections"
    ROLLBACK_CHECK = "what this key has signed"
    """The node has just started, and signs nothing until enough peers have replied to its rollback
    check.
    """
    PEOPLE = "people"
    """The engine has halted and requires operator action."""

    CATCH_UP = "final blocks from peers"
    BODIES = "bodies of transactions from peers"
    BLOCKS = "bytes of blocks from peers"
    CLOCK = "time of a block"
    DISK = "disk"


@dataclass(frozen=True, slots=True)
class WaitStatus:
    """What an engine or a node is waiting for, and since when."""

    phase: Phase
    awaited: tuple[NodeId, ...]
    """The ids of the validators whose messages are missing, ascending. Our own id means this node's
    disk or machine.
    """
    needed: int
    """How many of `awaited` must respond, or 0 if no message is missing."""
    since_ms: int
    """When the wait started. This is in the future if nothing is overdue yet."""
    height: int
    """Height of the next block to become final."""
    unblocks: str
    """A phrase that describes what is needed to make progress."""


def find_missing_nodes(
    members: Iterable[NodeId], present: Collection[NodeId]
) -> tuple[NodeId, ...]:
    """Return the ids in `members` that are not in `present`, ascending."""
    return tuple(sorted(node for node in members if node not in present))


def format_members(nodes: Iterable[NodeId]) -> str:
    """Format node ids as "member 2" or "members 1, 2"."""
    ids = [str(node) for node in nodes]
    return f"{'member' if len(ids) == 1 else 'members'} {', '.join(ids)}"


def format_required_members(needed: int, awaited: Collection[NodeId]) -> str:
    """Format a required subset as "one of members 2, 3", or as "members 2, 3" if all of them are
    required.
    """
    return (
        format_members(awaited)
        if needed >= len(awaited)
        else f"{format_count(needed)} of {format_members(awaited)}"
    )


def format_count(count: int) -> str:
    """Format a count as a word up to ten, and as digits above that."""
    return _NUMBER_WORDS[count] if count < len(_NUMBER_WORDS) else str(count)


_NUMBER_WORDS = (
    "none",
    "one",
    "two",
    "three",
    "four",
    "five",
    "six",
    "seven",
    "eight",
    "nine",
    "ten",
)
