"""Reports to the operator what a PBFT validator is waiting for.

A block becomes final after these steps, in order: a quorum is connected, the view is active, and
the block is proposed, validated, prepared and committed. The validator is waiting for the first
step that is incomplete.
"""

from tallystick.consensus.pbft.state import PbftState
from tallystick.consensus.stall_status import Phase, Waiting, missing, names, some_of
from tallystick.network.wire.ids import Height, Link, NodeId
from tallystick.network.wire.vote_signing import Phase as VotePhase


def waiting_of(state: PbftState) -> Waiting:
    """Return the first unmet condition for finalizing the next block."""
    everybody, quorum = state.members, state.quorum
    if state.halted:
        return _wait(state, Phase.PEOPLE, (), 0, f"operator action: {state.alarm}")
    if not state.reaches_quorum:
        down = missing(everybody, {state.setup.me, *state.connected})
        needed = quorum - 1 - len(state.connected)
        return _wait(state, Phase.CONNECTIONS, down, needed, f"a connection to {some_of(needed, down)}")  # fmt: skip
    if state.asking is not None:
        return _wait(state, *state.asking.waiting(state.setup))
    return _open_view(state) if state.active else _between_views(state)


def _wait(
    state: PbftState, phase: Phase, awaited: tuple[NodeId, ...], needed: int, unblocks: str
) -> Waiting:
    since_ms = state.synchronizer.due_from_ms
    return Waiting(phase, awaited, needed, since_ms, state.final_height + 1, unblocks)


def _between_views(state: PbftState) -> Waiting:
    left = {node for node, change in state.changes.items() if change.view >= state.view}
    if len(left) < state.quorum:
        awaited, needed = missing(state.members, left), state.quorum - len(left)
        return _wait(
            state,
            Phase.VIEW_CHANGES,
            awaited,
            needed,
            f"VIEW-CHANGE messages for view {state.view} from {some_of(needed, awaited)}",
        )
    leader = state.leader
    return _wait(
        state,
        Phase.NEW_VIEW,
        (leader,),
        1,
        f"the NEW-VIEW message from member {leader} for view {state.view}{_or_the_next(state)}",
    )


def _or_the_next(state: PbftState) -> str:
    """Return the end of a stall message, which tells the operator whether the next view change is
    likely to restore progress.

    Once every validator has failed as leader, it will not, because some validators cannot reach
    each other.
    """
    if state.synchronizer.failed < len(state.members):
        return ", or the next view, which starts automatically"
    return (
        f"; {state.synchronizer.failed} views in a row produced no block, so another view "
        "change will not help. Check what each member is waiting for: two of them may be "
        "disconnected from each other"
    )


def _open_view(state: PbftState) -> Waiting:
    """Report what the next block needs in order to become final in the current view: a proposal,
    our validation, PREPARE votes or COMMIT votes.
    """
    heights = [height for height in state.proposals if height > state.final_height]
    if not heights:
        return _no_proposal(state)
    height = min(heights)
    link = state.proposals[height]
    if state.own_prepares.get(height) != link and link not in state.refused:
        what = "this node's vote: it is still validating the proposed block"
        return _wait(state, Phase.JUDGEMENT, (state.setup.me,), 1, what)
    if height not in state.prepared:
        return _votes(state, Phase.PREPARES, VotePhase.PREPARE, height, link)
    return _votes(state, Phase.COMMITS, VotePhase.COMMIT, height, link)


def _votes(state: PbftState, phase: Phase, kind: VotePhase, height: Height, link: Link) -> Waiting:
    ballots = state.ballots.get((state.view, height, kind), {})
    voted = {node for node, vote in ballots.items() if vote.link == link}
    awaited, needed = missing(state.members, voted), max(0, state.quorum - len(voted))
    what = (
        f"{kind.name} votes for height {height} in view {state.view} from "
        f"{some_of(needed, awaited)}"
    )
    if link in state.refused:
        what += "; this node refused the block itself"
    return _wait(state, phase, awaited, needed, what)


def _no_proposal(state: PbftState) -> Waiting:
    leader, tip = state.leader, state.tip
    lacks_tip = tip is not None and tip.height > state.final_height and tip.link not in state.blocks
    if state.leads and lacks_tip:
        others = missing(state.members, {state.setup.me})
        return _wait(state, Phase.TIP, others, 1, f"the contents of the certified block, from one of {names(others)}")  # fmt: skip
    if state.leads and state.making is not None:
        return _wait(state, Phase.OWN_BLOCK, (leader,), 1, "the block that this node is building")
    what = f"a proposal from member {leader}{_or_the_next(state)}"
    return _wait(state, Phase.PROPOSAL, (leader,), 1, what)
