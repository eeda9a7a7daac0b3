"""Refines the engine's stall report (`consensus.stall_status`) when the cause is local: missing
blocks or transactions, the clock, the disk, or a need for operator action.

The report is computed on request and is not on the payment path. `node.core.outage_timers` tracks
durations, and `node.core.status_report` builds the rest of the node's status.
"""

from dataclasses import replace

from tallystick.consensus.stall_status import Phase, Waiting, names
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.block_time import shown
from tallystick.node.core.outage_timers import StallTimes
from tallystick.node.core.proposals.validation import ProposalValidator
from tallystick.node.core.sync.catch_up import CatchUp


def refine_stall(
    waiting: Waiting,
    moments: StallTimes,
    judging: ProposalValidator | None,
    catch_up: CatchUp,
    peers: list[NodeId],
    halted: str | None,
) -> Waiting:
    """Return the engine's stall report, or a more specific one if the cause is on this node.

    `peers` contains the connected validators. `judging` is None for an observer.
    """
    if halted is not None:
        return replace(waiting, phase=Phase.PEOPLE, awaited=(), needed=0, unblocks=_READ_DIAGNOSIS)
    target = catch_up.target
    if peers and catch_up.too_late >= len(peers):  # every peer has been asked
        return replace(waiting, phase=Phase.PEOPLE, awaited=(), needed=0, unblocks=_TOO_LATE)
    if target is not None and catch_up.behind:
        owing = tuple(sorted(catch_up.owing & set(peers))) or tuple(peers)
        what = (
            f"final blocks up to height {target.height} from "
            f"{names(owing) if owing else 'any member'}"
        )
        return replace(
            waiting,
            phase=Phase.CATCH_UP,
            awaited=owing,
            needed=min(1, len(owing)),
            since_ms=moments.behind_since_ms,
            unblocks=what,
        )
    if waiting.phase is Phase.JUDGEMENT and judging is not None:
        return _judgement(waiting, judging, peers)
    if moments.disk_since_ms is not None and moments.me in waiting.awaited:
        return replace(
            waiting,
            phase=Phase.DISK,
            awaited=(moments.me,),
            needed=1,
            since_ms=max(waiting.since_ms, moments.disk_since_ms),
            unblocks="this node's disk: pending writes must be synced before the node can send its "
            "messages",
        )
    return waiting


_TOO_LATE = (
    "operator action: every connected member has pruned the next block; stop the node and run "
    "`tallystick ledger repair --from-snapshot`"
)
REMOVED_FROM_VALIDATORS = (
    "operator action: this node was removed from the validator set, and its id and keys "
    "cannot be reused; the bank must rejoin under a spare id or as a new member"
)
_READ_DIAGNOSIS = "operator action: the node has halted; read its diagnosis before restarting it"


def _judgement(waiting: Waiting, judging: ProposalValidator, peers: list[NodeId]) -> Waiting:
    """Return the reason why the leader's block has not been validated yet."""
    asked = judging.last_asked(peers)
    whom = () if asked is None else (asked,)
    of = (
        ""
        if asked is None
        else f"; last requested from member {asked}, and the next member will be tried"
    )
    if judging.wanted_blocks:
        what = f"the contents of {len(judging.wanted_blocks)} blocks{of}"
        return replace(waiting, phase=Phase.BLOCKS, awaited=whom, needed=len(whom), unblocks=what)
    if judging.wanted_bodies:
        what = f"{len(judging.wanted_bodies)} transactions of the proposed block{of}"
        return replace(waiting, phase=Phase.BODIES, awaited=whom, needed=len(whom), unblocks=what)
    wake_ms = judging.wake_ms
    if wake_ms is not None:
        until = shown(judging.clock.at(wake_ms))
        what = (
            f"this node's clock to reach {until}, when the proposed block's timestamp becomes "
            "acceptable"
        )
        return replace(waiting, phase=Phase.CLOCK, unblocks=what)
    return waiting
