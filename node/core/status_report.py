"""Builds a validator's status report, and raises an alert when its clock diverges from block time.

`node.core.stall_diagnosis` determines what the node is waiting for.
"""

from dataclasses import replace

from tallystick.consensus.engine_api import EngineStatus
from tallystick.consensus.stall_status import Phase
from tallystick.node.core.allowed_peers import was_removed
from tallystick.node.core.block_time import WallClockTracker, describe_clock_skew
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.outage_timers import StallTimes
from tallystick.node.core.peers import Peers
from tallystick.node.core.progress_monitor import ProgressMonitor
from tallystick.node.core.proposals.validation import ProposalValidator
from tallystick.node.core.stall_diagnosis import REMOVED_FROM_VALIDATORS, refine_stall_report
from tallystick.node.core.status import NodeStatus
from tallystick.node.core.sync.catch_up import CatchUp


def report_clock_skew(clock: WallClockTracker, ledger: Ledger, now_ms: int, step: Step) -> None:
    """Alert the operator when this machine's clock diverges from block time, and again when it
    recovers.
    """
    if message := clock.check_skew_alert(now_ms, ledger.time_ms, ledger.genesis.parameters):
        step.trace("alarm", sentence=message)


def build_node_status(
    engine: EngineStatus,
    ledger: Ledger,
    validator: ProposalValidator,
    catch_up: CatchUp,
    peers: Peers,
    stall_times: StallTimes,
    clock: WallClockTracker,
    progress: ProgressMonitor,
    halted: str | None,
    has_voted: bool = False,
) -> NodeStatus:
    """Return a validator's status. Times are converted from the monotonic clock to wall-clock
    time.
    """
    wait_status = refine_stall_report(
        engine.waiting, stall_times, validator, catch_up, peers.members, halted
    )
    if stall_times.node_id not in ledger.members and (
        has_voted or was_removed(ledger, stall_times.node_id)
    ):
        wait_status = replace(
            wait_status, phase=Phase.PEOPLE, awaited=(), needed=0, unblocks=REMOVED_FROM_VALIDATORS
        )
    peers_down = sorted(
        (peer, clock.to_wall_ms(since_ms)) for peer, since_ms in stall_times.down_since_ms.items()
    )
    return NodeStatus(
        node=stall_times.node_id,
        engine=ledger.genesis.engine,
        epoch=ledger.members.epoch,
        view=engine.view,
        leader=engine.leader,
        height=ledger.height,
        link=ledger.link,
        state_root=ledger.state.root,
        block_time_ms=ledger.time_ms,
        pool_size=len(validator.pool),
        oldest_pending_ms=progress.oldest_pending_ms,
        not_voting_ms=progress.not_voting_ms,
        is_view_active=engine.active,
        peers_up=tuple(sorted(peers.up)),
        in_flight=engine.in_flight,
        waiting=replace(wait_status, since_ms=clock.to_wall_ms(wait_status.since_ms)),
        alarm=engine.alarm,
        halted=halted,
        peers_down=tuple(peers_down),
        catch_up_to=catch_up.target.height if catch_up.target and catch_up.is_behind else None,
        final_since_start=ledger.height > stall_times.began_at_height,
        first=ledger.first,
        clock_ahead_ms=clock.off_ms,
        clock_alarm=describe_clock_skew(clock.off_ms, ledger.time_ms, ledger.genesis.parameters),
    )
