"""Mutants for well-known bugs in both consensus engines, and a few related ones. A golden scenario
(`tests/scenarios`) or a named test kills each.

They are registered in `planted`, and its rules apply.
"""

import dataclasses
from typing import Any

import pytest
from msgspec import structs

from tallystick.consensus.engine_api import CaughtUp, PersistRecord, ValidationResult
from tallystick.consensus.pbft import normal_case
from tallystick.consensus.raft import (
    countersignatures,
    election_timer,
    elections,
    engine,
    follower,
    log,
    membership,
    quorums,
    read_index_and_transfer,
    replication,
)
from tallystick.consensus.raft.log import Entry
from tallystick.consensus.raft.messages import AppendEntries, AppendReject
from tallystick.consensus.raft.state import RaftState
from tallystick.contracts import authorization, state_machine
from tallystick.contracts.state_machine import check_block
from tallystick.network.wire.ids import Height, NodeId, View
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import ledger, schema
from tallystick.node.core.mempool import prechecks
from tallystick.node.core.proposals.validation import ProposalValidator
from tallystick.node.core.replica import Replica
from tests.explorer import planted_bugs
from tests.mutants.killers import make_scenario_killer, make_seed_killer, make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.sim import test_oversized_blocks
from tests.unit.consensus.raft import (
    test_elections,
    test_epochs,
    test_read_index_and_transfer,
    test_restarts,
)
from tests.unit.consensus.raft import test_rollback_check as test_raft_rollback
from tests.unit.contracts import test_state_machine
from tests.unit.node.core import test_raft_epochs, test_raft_ledger
from tests.unit.node.core.mempool import test_bank_quota
from tests.unit.node.core.proposals import test_validation

# -- Raft ------------------------------------------------------------------------------------------


@mutant(make_scenario_killer("raft/figure_8"))
def commits_old_terms_by_counting(patch: pytest.MonkeyPatch) -> None:
    """Commit an entry from an older term because a majority has it (R3; figure 8 of the Raft
    paper).
    """

    def commit(at: RaftState) -> None:
        if at.is_leader:
            matches = {peer: progress.match for peer, progress in at.progress.items()}
            matches[at.me] = at.own_match
            at.commit_index = max(
                at.commit_index, Height(at.configuration.committed_index(matches))
            )

    patch.setattr(replication, "advance_commit_index", commit)


@mutant(make_scenario_killer("raft/nack_is_not_match"))
def hint_taken_for_match(patch: pytest.MonkeyPatch) -> None:
    """Set the match index from a rejection's hint (R4; CCF 5324, 5326)."""
    original = replication.on_append_reject

    def on_append_reject(state: RaftState, sender: NodeId, nack: AppendReject, now_ms: int) -> None:
        original(state, sender, nack, now_ms)
        if sender in state.progress:
            state.progress[sender].match = nack.hint_height

    patch.setattr(replication, "on_append_reject", on_append_reject)


@mutant(make_scenario_killer("raft/stale_append_truncates_nothing"))
def eager_truncation(patch: pytest.MonkeyPatch) -> None:
    """Truncate the log after every append, even without a conflict (R5; CCF 5927, 5991, 6016)."""
    original = follower.on_append_entries

    def on_append_entries(
        state: RaftState, sender: NodeId, append: AppendEntries, now_ms: int
    ) -> None:
        last = append.prev_height + len(append.entries)
        if append.term == state.term and state.final_height <= last < state.log.last_height:
            state.log.truncate_from(Height(last + 1))
        original(state, sender, append, now_ms)

    patch.setattr(follower, "on_append_entries", on_append_entries)


@mutant(make_scenario_killer("raft/ack_past_the_append"))
def acknowledges_past_the_append(patch: pytest.MonkeyPatch) -> None:
    """Acknowledge the whole log instead of only the appended entries (R6; CCF 6001)."""
    planted_bugs.plant_ack_of_whole_log(patch)


@mutant(make_scenario_killer("raft/ack_past_the_append"))
def commit_index_past_the_append(patch: pytest.MonkeyPatch) -> None:
    """Apply the leader's commit index up to the end of the follower's log, beyond the appended
    entries (R6).
    """
    planted_bugs.plant_commit_past_append(patch)


@mutant(make_scenario_killer("raft/vote_survives_a_crash"))
def raft_vote_not_durable(patch: pytest.MonkeyPatch) -> None:
    """Forget a vote in a crash, and vote again in the same term (R10; PySyncObj)."""
    planted_bugs.plant_unpersisted_vote(patch)


@mutant(make_scenario_killer("raft/incomplete_log_gets_no_vote"))
def any_log_may_lead(patch: pytest.MonkeyPatch) -> None:
    """Grant votes without checking the candidate's log."""
    planted_bugs.plant_stale_log_may_lead(patch)


@mutant(make_scenario_killer("raft/countersign_after_commit"))
def countersigned_at_append(patch: pytest.MonkeyPatch) -> None:
    """Countersign entries when they are appended, so that a receipt can name a block that the next
    leader overwrites (R15).
    """
    original = countersignatures.sign_committed_entries

    def sign(at: RaftState, now_ms: int) -> None:
        commit, at.commit_index = at.commit_index, at.log.last_height
        original(at, now_ms)
        at.commit_index = commit

    patch.setattr(countersignatures, "sign_committed_entries", sign)


@mutant(make_scenario_killer("raft/low_term_is_told"))
def leader_of_a_lower_term_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """Ignore appends from a leader with a lower term, so that it never learns of the later term
    (R8; etcd 8243, 8501).
    """
    original = follower.on_append_entries

    def on_append_entries(
        state: RaftState, sender: NodeId, append: AppendEntries, now_ms: int
    ) -> None:
        if append.term >= state.term:
            original(state, sender, append, now_ms)

    patch.setattr(follower, "on_append_entries", on_append_entries)


@mutant(make_scenario_killer("raft/prevote_disturbs_nobody"))
def no_trial_and_no_loyalty(patch: pytest.MonkeyPatch) -> None:
    """Disable pre-vote and leader stickiness, so that any validator that cannot hear the leader
    disrupts the network (R9; Cloudflare, 2020-11-02).
    """
    patch.setattr(elections, "campaign", elections.become_candidate)
    patch.setattr(election_timer.ElectionTimer, "has_recent_leader_contact", lambda *_: False)


@mutant(make_scenario_killer("raft/check_quorum"))
def leader_without_a_quorum_goes_on(patch: pytest.MonkeyPatch) -> None:
    """Let a leader without a quorum keep its role and serve stale data (R9, R14)."""
    patch.setattr(replication, "check_quorum", lambda *_: None)


@mutant(make_test_killer(test_elections.test_joint_quorum_needs_majority_of_each_half))
def quorum_of_the_union(patch: pytest.MonkeyPatch) -> None:
    """Count a joint configuration's quorum over the union of both sets (R2; CCF 3948, 4018,
    4049).
    """
    tally, index = quorums.tally_joint_votes, quorums.joint_committed_index

    def union_tally(voters: Any, outgoing: Any, votes: Any) -> Any:
        return tally({*voters, *outgoing}, (), votes)

    def union_index(voters: Any, outgoing: Any, acknowledged: Any) -> Any:
        return index({*voters, *outgoing}, (), acknowledged)

    patch.setattr(membership, "tally_joint_votes", union_tally)
    patch.setattr(membership, "joint_committed_index", union_index)


@mutant(make_scenario_killer("raft/unsynced_vote_never_left"))
def promises_of_raft_leave_at_once(patch: pytest.MonkeyPatch) -> None:
    """Send a vote before it is durable (R10; etcd 14370, 13766)."""
    patch.setattr(RaftState, "send_after_sync", RaftState.send)


@mutant(
    make_test_killer(test_read_index_and_transfer.test_paused_former_leader_serves_no_stale_read)
)
def read_confirmed_by_nobody(patch: pytest.MonkeyPatch) -> None:
    """Serve reads without confirming leadership, as if a lease had expired unnoticed during a pause
    (R14; etcd 20418).
    """
    original = read_index_and_transfer.confirm_reads

    def confirm_reads(state: RaftState) -> None:
        for progress in state.progress.values():
            progress.round = state.round
        original(state)

    patch.setattr(read_index_and_transfer, "confirm_reads", confirm_reads)


@mutant(
    make_test_killer(test_epochs.test_leader_appends_nothing_after_epoch_closing_block, 2),
    make_test_killer(test_epochs.test_validators_agree_across_epochs_in_random_runs, 0),
)
def leader_appends_after_closing_block(patch: pytest.MonkeyPatch) -> None:
    """Let a leader append after a closing block, which adds a block to an epoch that has ended
    (P18).
    """

    def due_ms(state: RaftState) -> int | None:
        return state.batcher.next_proposal_ms(
            state.blocks_in_flight, state.batcher.last_proposal_ms
        )

    patch.setattr(replication, "next_proposal_ms", due_ms)


@mutant(
    make_test_killer(
        test_epochs.test_entry_after_epoch_closing_block_raises_alert_and_is_not_acknowledged
    )
)
def follower_acks_after_closing_block(patch: pytest.MonkeyPatch) -> None:
    """Let a follower accept entries after a closing block."""
    original = follower._find_protocol_violation

    def contradiction(state: RaftState, entry: Any, known: Any) -> str | None:
        error = original(state, entry, known)
        return None if error is not None and "last block of the epoch" in error else error

    patch.setattr(follower, "_find_protocol_violation", contradiction)
    patch.setattr(log.RaftLog, "is_closed", property(lambda _: False))


@mutant(
    make_test_killer(test_epochs.test_new_leader_reproposes_closing_block_in_own_term),
    make_test_killer(
        test_epochs.test_epoch_closes_once_after_leader_crash_at_any_step,
        test_epochs.crash_after_full_replication,
        False,
    ),
)
def closing_block_keeps_old_term(patch: pytest.MonkeyPatch) -> None:
    """Let a later leader keep the closing block's old term, so that the block can be neither
    committed nor extended.
    """

    def close_again(state: RaftState) -> bool:
        return True

    patch.setattr(elections, "_reappend_closing_entry", close_again)


@mutant(
    make_test_killer(
        test_epochs.test_closing_block_from_old_term_is_not_committed_by_counting_replicas
    )
)
def old_acknowledgement_counts_for_the_last_block(patch: pytest.MonkeyPatch) -> None:
    """Count followers that hold the old closing entry towards the new leader's copy of it (figure 8
    of the Raft paper).
    """
    original = elections._become_leader

    def become_leader(state: RaftState, now_ms: int) -> None:
        original(state, now_ms)
        for progress in state.progress.values():
            progress.next = state.log.last_height + 1

    patch.setattr(elections, "_become_leader", become_leader)


@mutant(make_test_killer(test_epochs.test_reproposed_closing_block_skips_timestamp_check))
def adopted_closing_block_time_is_checked(patch: pytest.MonkeyPatch) -> None:
    """Check the timestamp of an adopted closing block. Followers that lack it reject it as too old,
    so three validators with one down cannot proceed.
    """
    original = log.RaftLog.carry_over_last_entry

    def take_again(self: log.RaftLog, term: View) -> Entry:
        entry = original(self, term)
        self.entries[-1] = Entry(entry.term, entry.block)
        return self.entries[-1]

    patch.setattr(log.RaftLog, "carry_over_last_entry", take_again)
    patch.setattr(follower, "_find_protocol_violation", lambda *_: None)


@mutant(make_test_killer(test_epochs.test_later_epoch_messages_signal_lag_and_earlier_are_ignored))
def terms_of_two_epochs_are_mixed(patch: pytest.MonkeyPatch) -> None:
    """Let messages from an old epoch affect the next epoch's engine, whose terms restart."""
    patch.setattr(engine, "get_message_epoch", lambda message: 1)


@mutant(
    make_test_killer(test_epochs.test_next_epoch_engine_starts_in_term_zero_without_certificate)
)
def new_epoch_inherits_old_terms(patch: pytest.MonkeyPatch) -> None:
    """Treat the last certificate's term as a term of the new epoch, so that the logs of validators
    with and without it never match.
    """
    original = engine.Raft.__init__

    def init(self: engine.Raft, setup: Any, crypto: Any, restored: Any, *rest: Any) -> None:
        final = restored.final
        if final is not None:
            final = structs.replace(final, epoch=setup.epoch)
        original(self, setup, crypto, dataclasses.replace(restored, final=final), *rest)

    patch.setattr(engine.Raft, "__init__", init)


@mutant(
    make_test_killer(
        test_raft_epochs.test_validator_removed_while_down_learns_of_removal,
        fixture=test_raft_epochs.replicas,
    )
)
def silence_is_not_asked_about(patch: pytest.MonkeyPatch) -> None:
    """Never query silent peers, so that a validator removed while it was down campaigns in its old
    epoch forever.
    """
    patch.setattr(elections, "_maybe_request_catch_up", lambda _: None)


@mutant(make_test_killer(test_raft_rollback.test_crash_during_check_does_not_hide_rollback))
def catch_up_hides_rollback(patch: pytest.MonkeyPatch) -> None:
    """Write the guard record while catching up during the rollback check, so that a rolled-back
    machine restarts as if it had lost nothing.
    """
    original = RaftState.flush

    def flush(state: RaftState) -> None:
        asking, state.pending_rollback_check = state.pending_rollback_check, None
        original(state)
        state.pending_rollback_check = asking

    patch.setattr(RaftState, "flush", flush)


@mutant(
    make_test_killer(
        test_raft_ledger.test_block_stays_in_log_until_finality_is_durable,
        fixture=test_raft_ledger.replicas,
    )
)
def log_is_written_before_its_ledger(patch: pytest.MonkeyPatch) -> None:
    """Write the log and the ledger separately, so that after a crash the log starts beyond the end
    of the ledger (R11; fabric PR 3584).
    """

    def carry_out(self: Replica, effect: Any, now_ms: int) -> Any:
        if isinstance(effect, PersistRecord):
            self.ledger.store.write([{schema.ENGINE: effect.record}])  # type: ignore[attr-defined]  # a test's store
        return original(self, effect, now_ms)

    original = Replica._perform_effect
    patch.setattr(Replica, "_perform_effect", carry_out)


@mutant(make_test_killer(test_restarts.test_overlapping_catch_up_requests_end_at_later_certificate))
def an_earlier_snapshot_follows_a_later_one(patch: pytest.MonkeyPatch) -> None:
    """Apply an older snapshot that arrives after a newer one, which resets the log to below the
    ledger's height (R13; etcd 18055).
    """

    def dispatch(self: engine.Raft, event: Any, now_ms: int) -> None:
        if isinstance(event, CaughtUp):
            return self._on_caught_up(event, now_ms)
        return original(self, event, now_ms)

    original = engine.Raft._dispatch
    patch.setattr(engine.Raft, "_dispatch", dispatch)


# -- PBFT ------------------------------------------------------------------------------------------


@mutant(make_scenario_killer("pbft/prepared_poison_stops"))
def poisoned_tip_does_not_stop(patch: pytest.MonkeyPatch) -> None:
    """Let the network continue without a prepared tip that f+1 validators executed differently
    (P25).
    """
    original = normal_case.on_disagree

    def on_disagree(state: Any, sender: NodeId, message: Any) -> None:
        original(state, sender, message)
        state.halted = False
        state.effects = [effect for effect in state.effects if not getattr(effect, "halt", False)]

    patch.setattr(normal_case, "on_disagree", on_disagree)


@mutant(
    make_scenario_killer("pbft/poison_block"), make_scenario_killer("pbft/leader_ten_years_ahead")
)
def votes_before_it_executes(patch: pytest.MonkeyPatch) -> None:
    """Send PREPARE for a block regardless of its execution result and its timestamp (P15, P19)."""
    original = normal_case.on_validated

    def on_validated(state: Any, validation: Any) -> None:
        verdict = ValidationResult.AGREE
        original(
            state, type(validation)(validation.view, validation.link, verdict, validation.link)
        )

    patch.setattr(normal_case, "on_validated", on_validated)


@mutant(
    make_test_killer(test_validation.test_block_size_limit_is_inclusive),
    make_seed_killer(test_oversized_blocks.OVERFILLING_SEED, level=1),  # no metering
)
def blocks_are_not_counted(patch: pytest.MonkeyPatch) -> None:
    """Vote for blocks of any size, so that a leader controls how long every validator works
    (P21).
    """

    def check_block_ignoring_size(state: Any, block: Any) -> RejectReason | None:
        error = check_block(state, block)
        return None if error is RejectReason.BLOCK_TOO_LARGE else error

    patch.setattr(ledger, "check_block", check_block_ignoring_size)
    patch.setattr(ProposalValidator, "_is_oversized", lambda *_: False)


@mutant(make_test_killer(test_bank_quota.test_forged_copies_do_not_delay_genuine_payment))
def forged_copies_take_banks_turn(patch: pytest.MonkeyPatch) -> None:
    """Give copies signed with a stranger's key the bank's turn, so that they displace the real
    payment in every block (P28).
    """
    patch.setattr(prechecks, "meets_threshold", lambda *_: True)


@mutant(make_test_killer(test_state_machine.test_signature_count_must_equal_threshold))
def more_signatures_than_needed(patch: pytest.MonkeyPatch) -> None:
    """Accept surplus signatures, so that a copy without them can be ordered first and make the
    original a duplicate (L5).
    """
    original = authorization.meets_threshold

    def meets_threshold_with_surplus(account: Any, witnesses: Any) -> bool:
        return original(account, witnesses[: account.threshold])

    patch.setattr(state_machine, "meets_threshold", meets_threshold_with_surplus)


MODULE_MUTANTS = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""

__all__ = ["MODULE_MUTANTS", "MUTANTS"]
