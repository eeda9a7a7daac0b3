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
from tallystick.contracts import authorization, check_block, state_machine
from tallystick.network.wire.ids import Height, NodeId, View
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import ledger, schema
from tallystick.node.core.mempool import pool
from tallystick.node.core.proposals import censorship_detection
from tallystick.node.core.replica import Replica
from tests.explorer import test_explorer
from tests.mutants.killers import play, scenario, seed
from tests.mutants.planted import MUTANTS, mutant
from tests.sim import test_overfilling
from tests.unit.consensus.raft import (
    test_elections,
    test_epochs,
    test_read_index_and_transfer,
    test_restarts,
)
from tests.unit.consensus.raft import test_rollback_check as test_raft_rollback
from tests.unit.contracts import test_state_machine
from tests.unit.node.core import test_raft_epochs, test_raft_ledger
from tests.unit.node.core.mempool import test_refuted_share
from tests.unit.node.core.proposals import test_censorship_detection, test_validation

# -- Raft ------------------------------------------------------------------------------------------


@mutant(scenario("raft/figure_8"))
def commits_old_terms_by_counting(patch: pytest.MonkeyPatch) -> None:
    """Commit an entry from an older term because a majority has it (R3; figure 8 of the Raft
    paper).
    """

    def commit(at: RaftState) -> None:
        if at.leads:
            matches = {peer: progress.match for peer, progress in at.progress.items()}
            matches[at.me] = at.own_match
            at.commit = max(at.commit, Height(at.configuration.committed_index(matches)))

    patch.setattr(replication, "commit", commit)


@mutant(scenario("raft/nack_is_not_match"))
def hint_taken_for_match(patch: pytest.MonkeyPatch) -> None:
    """Set the match index from a rejection's hint (R4; CCF 5324, 5326)."""
    honest = replication.on_append_reject

    def on_append_reject(at: RaftState, sender: NodeId, nack: AppendReject, now_ms: int) -> None:
        honest(at, sender, nack, now_ms)
        if sender in at.progress:
            at.progress[sender].match = nack.hint_height

    patch.setattr(replication, "on_append_reject", on_append_reject)


@mutant(scenario("raft/stale_append_truncates_nothing"))
def eager_truncation(patch: pytest.MonkeyPatch) -> None:
    """Truncate the log after every append, even without a conflict (R5; CCF 5927, 5991, 6016)."""
    honest = follower.on_append_entries

    def on_append_entries(
        at: RaftState, sender: NodeId, append: AppendEntries, now_ms: int
    ) -> None:
        last = append.prev_height + len(append.entries)
        if append.term == at.term and at.final_height <= last < at.log.last_height:
            at.log.truncate_from(Height(last + 1))
        honest(at, sender, append, now_ms)

    patch.setattr(follower, "on_append_entries", on_append_entries)


@mutant(scenario("raft/ack_past_the_append"))
def acknowledges_past_the_append(patch: pytest.MonkeyPatch) -> None:
    """Acknowledge the whole log instead of only the appended entries (R6; CCF 6001)."""
    test_explorer.acknowledges_its_whole_log(patch)


@mutant(scenario("raft/ack_past_the_append"))
def commit_index_past_the_append(patch: pytest.MonkeyPatch) -> None:
    """Apply the leader's commit index up to the end of the follower's log, beyond the appended
    entries (R6).
    """
    test_explorer.commit_index_past_the_append(patch)


@mutant(scenario("raft/vote_survives_a_crash"))
def raft_vote_not_durable(patch: pytest.MonkeyPatch) -> None:
    """Forget a vote in a crash, and vote again in the same term (R10; PySyncObj)."""
    test_explorer.vote_not_persisted(patch)


@mutant(scenario("raft/incomplete_log_gets_no_vote"))
def any_log_may_lead(patch: pytest.MonkeyPatch) -> None:
    """Grant votes without checking the candidate's log."""
    test_explorer.any_log_may_lead(patch)


@mutant(scenario("raft/countersign_after_commit"))
def countersigned_at_append(patch: pytest.MonkeyPatch) -> None:
    """Countersign entries when they are appended, so that a receipt can name a block that the next
    leader overwrites (R15).
    """
    honest = countersignatures.sign

    def sign(at: RaftState, now_ms: int) -> None:
        commit, at.commit = at.commit, at.log.last_height
        honest(at, now_ms)
        at.commit = commit

    patch.setattr(countersignatures, "sign", sign)


@mutant(scenario("raft/low_term_is_told"))
def leader_of_a_lower_term_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """Ignore appends from a leader with a lower term, so that it never learns of the later term
    (R8; etcd 8243, 8501).
    """
    honest = follower.on_append_entries

    def on_append_entries(
        at: RaftState, sender: NodeId, append: AppendEntries, now_ms: int
    ) -> None:
        if append.term >= at.term:
            honest(at, sender, append, now_ms)

    patch.setattr(follower, "on_append_entries", on_append_entries)


@mutant(scenario("raft/prevote_disturbs_nobody"))
def no_trial_and_no_loyalty(patch: pytest.MonkeyPatch) -> None:
    """Disable pre-vote and leader stickiness, so that any validator that cannot hear the leader
    disrupts the network (R9; Cloudflare, 2020-11-02).
    """
    patch.setattr(elections, "campaign", elections.become_candidate)
    patch.setattr(election_timer.ElectionClock, "sticks_to_leader", lambda *_: False)


@mutant(scenario("raft/check_quorum"))
def leader_without_a_quorum_goes_on(patch: pytest.MonkeyPatch) -> None:
    """Let a leader without a quorum keep its role and serve stale data (R9, R14)."""
    patch.setattr(replication, "check_quorum", lambda *_: None)


@mutant(play(test_elections.test_a_joint_majority_is_a_majority_of_each_half))
def quorum_of_the_union(patch: pytest.MonkeyPatch) -> None:
    """Count a joint configuration's quorum over the union of both sets (R2; CCF 3948, 4018,
    4049).
    """
    tally, index = quorums.joint_tally, quorums.joint_committed_index

    def union_tally(voters: Any, outgoing: Any, votes: Any) -> Any:
        return tally({*voters, *outgoing}, (), votes)

    def union_index(voters: Any, outgoing: Any, acknowledged: Any) -> Any:
        return index({*voters, *outgoing}, (), acknowledged)

    patch.setattr(membership, "joint_tally", union_tally)
    patch.setattr(membership, "joint_committed_index", union_index)


@mutant(scenario("raft/unsynced_vote_never_left"))
def promises_of_raft_leave_at_once(patch: pytest.MonkeyPatch) -> None:
    """Send a vote before it is durable (R10; etcd 14370, 13766)."""
    patch.setattr(RaftState, "send_after_sync", RaftState.send)


@mutant(
    play(
        test_read_index_and_transfer.test_a_leader_that_was_replaced_while_it_slept_serves_no_stale_read
    )
)
def read_confirmed_by_nobody(patch: pytest.MonkeyPatch) -> None:
    """Serve reads without confirming leadership, as if a lease had expired unnoticed during a pause
    (R14; etcd 20418).
    """
    honest = read_index_and_transfer.confirm_reads

    def confirm_reads(at: RaftState) -> None:
        for progress in at.progress.values():
            progress.round = at.round
        honest(at)

    patch.setattr(read_index_and_transfer, "confirm_reads", confirm_reads)


@mutant(
    play(test_epochs.test_a_full_pipeline_drains_and_nothing_stands_on_the_last_block, 2),
    play(test_epochs.test_whatever_happens_members_agree_across_epochs, 0),
)
def raft_goes_on_above_the_last_block(patch: pytest.MonkeyPatch) -> None:
    """Let a leader append after a closing block, which adds a block to an epoch that has ended
    (P18).
    """

    def due_ms(at: RaftState) -> int | None:
        return at.batching.due_ms(at.in_flight, at.batching.last_proposal_ms)

    patch.setattr(replication, "due_ms", due_ms)


@mutant(play(test_epochs.test_an_entry_above_the_last_one_is_an_alarm_and_is_never_acknowledged))
def raft_acknowledges_above_the_last_block(patch: pytest.MonkeyPatch) -> None:
    """Let a follower accept entries after a closing block."""
    honest = follower._contradiction

    def contradiction(at: RaftState, entry: Any, known: Any) -> str | None:
        fault = honest(at, entry, known)
        return None if fault is not None and "last block of the epoch" in fault else fault

    patch.setattr(follower, "_contradiction", contradiction)
    patch.setattr(log.Log, "closed", property(lambda _: False))


@mutant(
    play(test_epochs.test_a_later_leader_takes_the_last_block_again_under_its_own_term),
    play(test_epochs.test_wherever_the_leader_dies_the_epoch_closes_once_or_not_yet, test_epochs.dies_when_all_have_it, False),
)  # fmt: skip
def last_block_is_not_taken_again(patch: pytest.MonkeyPatch) -> None:
    """Let a later leader keep the closing block's old term, so that the block can be neither
    committed nor extended.
    """

    def close_again(at: RaftState) -> bool:
        return True

    patch.setattr(elections, "_close_again", close_again)


@mutant(play(test_epochs.test_an_old_terms_last_block_is_never_committed_by_counting))
def old_acknowledgement_counts_for_the_last_block(patch: pytest.MonkeyPatch) -> None:
    """Count followers that hold the old closing entry towards the new leader's copy of it (figure 8
    of the Raft paper).
    """
    honest = elections._become_leader

    def lead(at: RaftState, now_ms: int) -> None:
        honest(at, now_ms)
        for progress in at.progress.values():
            progress.next = at.log.last_height + 1

    patch.setattr(elections, "_become_leader", lead)


@mutant(play(test_epochs.test_the_time_of_a_last_block_that_is_taken_again_is_not_tested))
def time_test_on_a_last_block_taken_again(patch: pytest.MonkeyPatch) -> None:
    """Check the timestamp of an adopted closing block. Followers that lack it reject it as too old,
    so three validators with one down cannot proceed.
    """
    honest = log.Log.take_again

    def take_again(self: log.Log, term: View) -> Entry:
        entry = honest(self, term)
        self.entries[-1] = Entry(entry.term, entry.block)
        return self.entries[-1]

    patch.setattr(log.Log, "take_again", take_again)
    patch.setattr(follower, "_contradiction", lambda *_: None)


@mutant(play(test_epochs.test_a_later_epoch_is_a_hint_and_an_earlier_one_is_silence))
def terms_of_two_epochs_are_mixed(patch: pytest.MonkeyPatch) -> None:
    """Let messages from an old epoch affect the next epoch's engine, whose terms restart."""
    patch.setattr(engine, "epoch_of", lambda message: 1)


@mutant(play(test_epochs.test_the_next_engine_begins_in_term_zero_without_a_certificate_whatever_ended_the_last))  # fmt: skip
def next_engine_believes_the_old_terms(patch: pytest.MonkeyPatch) -> None:
    """Treat the last certificate's term as a term of the new epoch, so that the logs of validators
    with and without it never match.
    """
    honest = engine.Raft.__init__

    def init(self: engine.Raft, setup: Any, crypto: Any, restored: Any, *rest: Any) -> None:
        final = restored.final
        if final is not None:
            final = structs.replace(final, epoch=setup.epoch)
        honest(self, setup, crypto, dataclasses.replace(restored, final=final), *rest)

    patch.setattr(engine.Raft, "__init__", init)


@mutant(play(test_raft_epochs.test_who_was_put_out_while_it_was_down_learns_of_it_though_nobody_speaks_to_it, lab=test_raft_epochs.lab))  # fmt: skip
def silence_is_not_asked_about(patch: pytest.MonkeyPatch) -> None:
    """Never query silent peers, so that a validator removed while it was down campaigns in its old
    epoch forever.
    """
    patch.setattr(elections, "_ask_around", lambda _: None)


@mutant(play(test_raft_rollback.test_power_that_fails_while_it_asks_does_not_make_it_forget_the_question))  # fmt: skip
def catching_up_hides_what_was_forgotten(patch: pytest.MonkeyPatch) -> None:
    """Write the guard record while catching up during the rollback check, so that a rolled-back
    machine restarts as if it had lost nothing.
    """
    honest = RaftState.flush

    def flush(at: RaftState) -> None:
        asking, at.asking = at.asking, None
        honest(at)
        at.asking = asking

    patch.setattr(RaftState, "flush", flush)


@mutant(play(test_raft_ledger.test_a_block_whose_finality_was_not_durable_is_still_in_the_log, lab=test_raft_ledger.lab))  # fmt: skip
def log_is_written_before_its_ledger(patch: pytest.MonkeyPatch) -> None:
    """Write the log and the ledger separately, so that after a crash the log starts beyond the end
    of the ledger (R11; fabric PR 3584).
    """

    def carry_out(self: Replica, effect: Any, now_ms: int) -> Any:
        if isinstance(effect, PersistRecord):
            self.ledger.store.write([{schema.ENGINE: effect.record}])  # type: ignore[attr-defined]  # a test's store
        return honest(self, effect, now_ms)

    honest = Replica._carry_out
    patch.setattr(Replica, "_carry_out", carry_out)


@mutant(play(test_restarts.test_two_snapshots_in_a_row_leave_the_later_one))
def an_earlier_snapshot_follows_a_later_one(patch: pytest.MonkeyPatch) -> None:
    """Apply an older snapshot that arrives after a newer one, which resets the log to below the
    ledger's height (R13; etcd 18055).
    """

    def hear(self: engine.Raft, event: Any, now_ms: int) -> None:
        if isinstance(event, CaughtUp):
            return self._caught_up(event, now_ms)
        return honest(self, event, now_ms)

    honest = engine.Raft._dispatch
    patch.setattr(engine.Raft, "_dispatch", hear)


# -- PBFT ------------------------------------------------------------------------------------------


@mutant(scenario("pbft/prepared_poison_stops"))
def poisoned_tip_does_not_stop(patch: pytest.MonkeyPatch) -> None:
    """Let the network continue without a prepared tip that f+1 validators executed differently
    (P25).
    """
    honest = normal_case.on_disagree

    def on_disagree(at: Any, sender: NodeId, said: Any) -> None:
        honest(at, sender, said)
        at.halted = False
        at.out = [each for each in at.out if not getattr(each, "halt", False)]

    patch.setattr(normal_case, "on_disagree", on_disagree)


@mutant(scenario("pbft/poison_block"), scenario("pbft/leader_ten_years_ahead"))
def votes_before_it_executes(patch: pytest.MonkeyPatch) -> None:
    """Send PREPARE for a block regardless of its execution result and its timestamp (P15, P19)."""
    honest = normal_case.on_validated

    def on_validated(at: Any, judged: Any) -> None:
        verdict = ValidationResult.AGREE
        honest(at, type(judged)(judged.view, judged.link, verdict, judged.link))

    patch.setattr(normal_case, "on_validated", on_validated)


@mutant(
    play(test_validation.test_a_block_above_its_bound_is_refused_and_one_at_it_is_not),
    seed(test_overfilling.LEADS),
)
def blocks_are_not_counted(patch: pytest.MonkeyPatch) -> None:
    """Vote for blocks of any size, so that a leader controls how long every validator works
    (P21).
    """

    def lenient(state: Any, block: Any) -> RejectReason | None:
        fault = check_block(state, block)
        return None if fault is RejectReason.BLOCK_TOO_LARGE else fault

    patch.setattr(ledger, "check_block", lenient)


@mutant(play(test_censorship_detection.test_a_leader_that_never_serves_one_bank_is_left_and_the_next_one_serves_it))  # fmt: skip
def censoring_leader_stays(patch: pytest.MonkeyPatch) -> None:
    """Disable censorship detection, so that a leader can fill its blocks with favoured payments
    (P28).
    """
    patch.setattr(censorship_detection.Fairness, "served_by", lambda *_: None)


@mutant(
    play(
        test_censorship_detection.test_what_the_leader_cannot_have_heard_yet_is_not_held_against_it
    )
)
def a_leader_owes_what_it_never_heard_of(patch: pytest.MonkeyPatch) -> None:
    """Count payments that were never forwarded against the leader, so that withholding a payment
    from it forces a view change (P28).
    """
    honest = censorship_detection.Fairness.sent_on
    patch.setattr(
        censorship_detection.Fairness, "sent_on", lambda at, _: honest(at, at.pool.arrived)
    )


@mutant(play(test_refuted_share.test_forged_copies_of_one_payment_do_not_hold_it_up))
def forged_copies_have_the_banks_turn(patch: pytest.MonkeyPatch) -> None:
    """Give copies signed with a stranger's key the bank's turn, so that they displace the real
    payment in every block (P28).
    """
    patch.setattr(pool, "UNKNOWN_BANK", -2)


@mutant(play(test_state_machine.test_exactly_the_threshold_of_keys_signs))
def more_signatures_than_needed(patch: pytest.MonkeyPatch) -> None:
    """Accept surplus signatures, so that a copy without them can be ordered first and make the
    original a duplicate (L5).
    """
    honest = authorization.meets_threshold

    def meets(account: Any, witnesses: Any) -> bool:
        return honest(account, witnesses[: account.threshold])

    patch.setattr(state_machine, "meets_threshold", meets)


MODULE_MUTANTS = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""

__all__ = ["MODULE_MUTANTS", "MUTANTS"]
