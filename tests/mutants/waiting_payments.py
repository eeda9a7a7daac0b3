"""Mutants under which blocks keep becoming final, but payments wait or honest leaders fall."""

from tallystick.consensus.pbft import rejoin
from tallystick.node.core.mempool import resending
from tallystick.node.core.mempool.proposal_relay import ProposalRelay
from tallystick.node.core.proposals import leader_monitor, waiting_time
from tallystick.node.core.proposals.leader_monitor import LeaderMonitor
from tallystick.node.core.round_trip import RoundTripMeter
from tallystick.node.core.sync.catch_up import CatchUp
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.sim import test_backlogs, test_latency
from tests.unit.node.core.sync import test_catch_up


@mutant(make_test_killer(test_latency.test_leader_that_hides_behind_junk_is_replaced))
def junk_fills_every_resend(patch):
    """Resend only the oldest transactions, so that no payment behind junk becomes overdue."""

    def resend_and_check(monitor, up_to, now_ms, step):
        _, last_number = monitor._pool.list_oldest(up_to, resending.RESEND_COUNT)
        return original(monitor, last_number, now_ms, step)

    original = LeaderMonitor.resend_and_check
    patch.setattr(LeaderMonitor, "resend_and_check", resend_and_check)


@mutant(
    make_test_killer(test_latency.test_slow_leader_is_replaced),
)
def waiting_time_is_ignored(patch):
    """Judge a leader only by its blocks, so that it can propose just before each timeout."""
    patch.setattr(waiting_time, "LATE_ROUNDS_MAX", 10**9)


@mutant(make_test_killer(test_latency.test_overloaded_honest_leader_is_not_replaced))
def full_blocks_excuse_nothing(patch):
    """Blame the leader for every wait, so that overload causes view changes."""
    patch.setattr(waiting_time.WaitingTimeMonitor, "on_block_final", lambda *_: None)


@mutant(
    make_test_killer(
        test_latency.test_transaction_hidden_from_idle_leader_does_not_depose_it, "valid"
    )
)
def leader_is_not_reminded(patch):
    """Shorten the view timer for a transaction that the leader has never been sent."""
    patch.setattr(LeaderMonitor, "schedule_reminder", lambda *_: None)


@mutant(
    make_test_killer(test_latency.test_transactions_sent_only_to_leader_do_not_double_the_latency)
)
def hidden_transactions_are_always_fetched(patch):
    """Let a follower add a round trip to every block."""
    patch.setattr(ProposalRelay, "on_request", lambda *_: None)


@mutant(
    make_test_killer(
        test_latency.test_payments_continue_with_four_seconds_of_delay, "pbft", "link_ms"
    ),
    make_test_killer(
        test_latency.test_payments_continue_with_four_seconds_of_delay, "raft", "link_ms"
    ),
)
def timeouts_ignore_the_delay(patch):
    """Reset the timeout with every final block, so that only empty ones become final."""
    patch.setattr(RoundTripMeter, "send_probe", lambda *_: None)


@mutant(
    make_test_killer(test_latency.test_validator_that_left_alone_is_brought_back_with_one_change)
)
def lone_validator_is_left_behind(patch):
    """Leave a validator without a vote until the leader happens to change."""
    patch.setattr(rejoin, "LEADER_WAIT_MS", 10**9)


@mutant(
    make_test_killer(test_latency.test_false_claims_to_have_left_change_the_leader_once_a_minute)
)
def rejoins_are_not_limited(patch):
    """Change the leader whenever one validator claims to have left."""
    patch.setattr(rejoin, "VIEW_AGE_MS_MIN", 0)


@mutant(make_test_killer(test_backlogs.test_slow_machines_keep_their_leader_under_saturation))
def rounds_ignore_execution(patch):
    """Demand the same pace of slow machines, so that saturation deposes honest leaders."""
    patch.setattr(LeaderMonitor, "record_vote_time", lambda *_: None)


@mutant(
    make_test_killer(
        test_backlogs.test_machines_that_are_busy_with_signatures_keep_their_leader, 1_000
    )
)
def pace_ignores_verification(patch):
    """Estimate the capacity from execution alone, so that saturation deposes honest leaders."""
    patch.setattr(leader_monitor, "VERIFICATION_FACTOR", 0)


@mutant(make_test_killer(test_backlogs.test_leader_cannot_delay_each_part_of_a_batch_in_turn, 4))
def only_one_resend_is_timed(patch):
    """Start timing each part of a batch only once the part before it is final."""
    patch.setattr(waiting_time.WaitingTimeMonitor, "select_omitted", lambda *_: [])


@mutant(make_test_killer(test_backlogs.test_long_hidden_backlog_does_not_depose_the_leader))
def backlog_is_not_announced(patch):
    """Let followers take a hidden backlog for transactions that overtake theirs."""
    patch.setattr(LeaderMonitor, "on_probe", lambda *_: None)


@mutant(make_test_killer(test_catch_up.test_silent_peer_is_passed_over_quickly_in_a_new_view))
def new_view_waits_for_a_silent_peer(patch):
    """Let a deposed leader withhold blocks for a whole view timeout, which deposes the next one."""
    patch.setattr(CatchUp, "on_view_entered", lambda *_: None)


WAITING_PAYMENTS = {planted.name for planted in MUTANTS if planted.apply.__module__ == __name__}
"""The names of this module's mutants."""
