"""Draws a seed's validator set changes: which validators leave and join, when, and which faults
coincide with each change.

Changes use a separate random stream and start at `plan.MEMBER_CHANGES_FROM`, so earlier seeds are
unaffected. This module only plans them; `member_change_driver` submits them during the fault
phase.
"""

from dataclasses import dataclass, replace
from random import Random

KINDS = ("spare", "swap", "grow", "shrink", "approve")
"""The kinds of change: a bank replaces its validator with its spare, or the governor swaps one
validator, adds one or two, removes one, or approves a spare without changing the set.
"""

LEAVER_KINDS = ("leader", "leader", "hostile", "anybody")
"""Which kind of validator is removed, if one of that kind exists."""

BOUNDARY_FAULTS = ("member down", "cut", "closer dies", "blackout")
"""Faults injected as soon as the block that closes the epoch is sent: a remaining validator goes
down, the network partitions, the block's sender crashes, or all nodes lose power.
"""

JOINER_KINDS = ("follows", "late", "wiped")
"""How a joining validator starts: it has followed the ledger from the beginning, starts with an
empty disk after its epoch begins, or has followed but loses its disk at the epoch boundary.
"""

CHANGES_MAX = 3


@dataclass(frozen=True, slots=True)
class MemberChange:
    at_ms: int
    kind: str
    leaver: str
    lost: bool
    """Whether the removed validator's machine is permanently lost when its bank requests the
    change.
    """
    cut_before: bool
    """Whether the network is partitioned when the change is signed."""
    around: tuple[str, ...]
    newcomer: str
    ids: tuple[int, ...]
    """The node ids of the joining validators or of the spare."""
    bank: int
    """The bank that owns the spare."""


def draw_member_changes(
    rng: Random, members: int, banks: int, chaos_ms: int
) -> tuple[MemberChange, ...]:
    """Draw one to three validator set changes within the fault phase.

    New node ids follow the existing ones. At most one machine is lost, because it counts against
    the network's fault tolerance.
    """
    changes: list[MemberChange] = []
    next_node_id, any_lost = members, False
    for _ in range(rng.choice((1, 1, 2, CHANGES_MAX))):
        kind = rng.choice(KINDS)
        count = {"grow": rng.choice((1, 1, 2)), "shrink": 1}.get(kind, 1)
        loses_machine = not any_lost and kind in {"spare", "swap"} and rng.random() < 0.3
        any_lost = any_lost or loses_machine
        changes.append(
            MemberChange(
                at_ms=rng.randrange(200, chaos_ms * 2 // 3),
                kind=kind,
                leaver=rng.choice(LEAVER_KINDS),
                lost=loses_machine,
                cut_before=rng.random() < 0.3,
                around=tuple(fault for fault in BOUNDARY_FAULTS if rng.random() < 0.3),
                newcomer=rng.choice(JOINER_KINDS),
                ids=tuple(range(next_node_id, next_node_id + count)),
                bank=rng.randrange(banks),
            )
        )
        next_node_id += count
    return tuple(changes)


def draw_removal_race(
    rng: Random, members: int, banks: int, chaos_ms: int
) -> tuple[MemberChange, ...]:
    """Draw a bank's move to its spare id, and the governor's swap of that validator just after."""
    at_ms, bank = rng.randrange(chaos_ms // 4, chaos_ms * 5 // 6), rng.randrange(banks)
    around = tuple(fault for fault in BOUNDARY_FAULTS if rng.random() < 0.2)
    move = MemberChange(
        at_ms, "spare", "anybody", False, False, around, "follows", (members,), bank
    )
    swap_ms = at_ms + rng.choice((1, 1, 5, 30))
    return move, replace(move, at_ms=swap_ms, kind="swap", leaver="moving", ids=(members + 1,))
