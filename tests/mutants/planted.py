"""The registry of mutants: deliberately planted bugs, taken from other projects or from a review of
this design (see `test_mutants`).

Each mutant has a description, a function that plants it, and the tests or seeds that must kill it.
A surviving mutant reveals a gap in the tests. Fix it by improving a test, never by removing the
mutant.
"""

import dataclasses
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.consensus import engine_api
from tallystick.consensus.accountability import double_sign_guard, rollback_detection
from tallystick.consensus.engine_api import RestoredState, ValidateBlock
from tallystick.consensus.pbft import engine as core
from tallystick.consensus.pbft import normal_case, state, view_change
from tallystick.consensus.pbft.messages import MESSAGE, Proposal, ViewChange, Vote
from tallystick.contracts import invariants, membership, state_machine
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.frames import pack
from tallystick.network.wire.ids import NodeId, View
from tallystick.network.wire.transactions import Transfer
from tallystick.node.core import effect_collector, replica
from tallystick.node.core.effects import SendNow
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import AccountCache
from tallystick.node.core.ledger.used_ids import UsedIds
from tallystick.node.core.mempool import client_intake
from tallystick.node.core.mempool.durable_batches import Batches
from tallystick.node.core.mempool.intake import DiskIntake
from tallystick.node.core.mempool.peer_intake import PeerIntake
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.proposals import block_builder
from tallystick.node.core.sync import catch_up
from tallystick.node.storage.memory_store import MemoryStore
from tests.explorer import planted_bugs
from tests.mutants.killers import make_scenario_killer, make_seed_killer, make_test_killer
from tests.sim import test_machine_rollback
from tests.unit.consensus.accountability import test_double_sign_guard
from tests.unit.consensus.pbft import test_epochs as test_engine_epochs
from tests.unit.consensus.pbft import test_normal_case, test_rollback_detection, test_view_change
from tests.unit.contracts import test_membership
from tests.unit.node.core import test_epoch_change, test_restart
from tests.unit.node.core.ledger import test_accounts
from tests.unit.node.core.mempool import test_pool
from tests.unit.node.core.proposals import test_early_proposals, test_validation
from tests.unit.node.core.sync import test_catch_up

ApplyMutant = Callable[[pytest.MonkeyPatch], None]
Killer = Callable[[], None]


@dataclass(frozen=True)
class Mutant:
    name: str
    description: str
    apply: ApplyMutant
    killers: tuple[Killer, ...]


MUTANTS: list[Mutant] = []


def mutant(*killers: Killer) -> Callable[[ApplyMutant], ApplyMutant]:
    """Return a decorator that registers a mutant under its function's name, with the docstring as
    its description.
    """

    def register(apply: ApplyMutant) -> ApplyMutant:
        MUTANTS.append(Mutant(apply.__name__, (apply.__doc__ or "").strip(), apply, killers))
        return apply

    return register


# -- rollback detection ----------------------------------------------------------------------------


@mutant(
    make_scenario_killer("pbft/machine_snapshot"),
    make_scenario_killer("raft/machine_snapshot"),
    make_test_killer(test_rollback_detection.test_node_halts_if_rollback_lost_its_view_change),
    make_test_killer(test_restart.test_rolled_back_node_halts_before_signing, "pbft"),
    make_test_killer(test_restart.test_rolled_back_node_halts_before_signing, "raft"),
    make_test_killer(test_machine_rollback.test_rolled_back_machine_halts_before_signing, "pbft"),
    make_test_killer(test_machine_rollback.test_rolled_back_machine_halts_before_signing, "raft"),
)
def starts_without_asking_its_peers(patch: pytest.MonkeyPatch) -> None:
    """Skip the rollback check, so that a machine whose guard and database were both rolled back
    votes from outdated state (P17).
    """
    patch.setattr(rollback_detection, "start_check", lambda *_: None)


@mutant(
    make_test_killer(test_rollback_detection.test_forged_statement_penalizes_sender_without_halting)
)
def believes_what_peers_say_that_it_signed(patch: pytest.MonkeyPatch) -> None:
    """Trust peers' unverified claims about what this key signed, so that one Byzantine peer halts
    every validator that restarts.
    """
    patch.setattr(rollback_detection, "has_valid_signature", lambda *_: True)


# -- durability ------------------------------------------------------------------------------------


@mutant(
    make_test_killer(test_restart.test_vote_is_sent_only_after_batch_and_guard_are_durable),
    make_test_killer(test_restart.test_batch_is_acknowledged_only_after_it_is_durable),
    make_seed_killer(3),
)
def promise_released_before_durability(patch: pytest.MonkeyPatch) -> None:
    """Send a vote or an acknowledgement before it is durable (etcd 14370, PySyncObj)."""

    def send_immediately(
        self: effect_collector.Step, channel: Any, payload: bytes, to: NodeId | None = None
    ) -> None:
        self.now.append(SendNow(to, pack(channel, payload)))

    patch.setattr(effect_collector.Step, "send_after_sync", send_immediately)


@mutant(
    make_test_killer(test_view_change.test_retransmissions_wait_for_disk_sync), make_seed_killer(3)
)
def repeated_statements_do_not_wait(patch: pytest.MonkeyPatch) -> None:
    """Retransmit a statement before the record that it depends on is durable."""
    original = state.PbftState.send_after_sync

    def send_unicast_immediately(
        self: state.PbftState, message: Any, to: NodeId | None = None
    ) -> None:
        if to is None:
            original(self, message)
        else:
            self.send(message, to)

    patch.setattr(state.PbftState, "send_after_sync", send_unicast_immediately)


@mutant(make_test_killer(test_restart.test_own_vote_counts_only_after_it_is_durable))
def own_vote_counts_before_it_is_durable(patch: pytest.MonkeyPatch) -> None:
    """Deliver a validator's votes to its own engine before they are durable."""
    original = replica.Replica._perform_effect

    def carry_out(self: replica.Replica, effect: Any, now_ms: int) -> Any:
        event = original(self, effect, now_ms)
        if isinstance(effect, engine_api.SendMessage) and effect.after_sync:
            self._step.durable.own.remove(effect.message)
            return engine_api.MessageReceived(self.node_id, effect.message)
        return event

    patch.setattr(replica.Replica, "_perform_effect", carry_out)


@mutant(
    make_test_killer(test_restart.test_stale_double_sign_guard_is_updated_before_sending),
    make_seed_killer(87),
)
def guard_stays_behind_after_a_crash(patch: pytest.MonkeyPatch) -> None:
    """Leave the guard file outdated after a crash between the database write and the guard
    write.
    """
    patch.setattr(replica.recovery, "find_guard_to_rewrite", lambda *_: None)


@mutant(make_test_killer(test_restart.test_batch_forwarded_during_reload_stays_in_storage))
def batch_row_deleted_while_it_is_needed(patch: pytest.MonkeyPatch) -> None:
    """Delete a reloaded batch that contains nothing new, even though other transactions depend on
    its row.
    """
    original = DiskIntake.on_checked

    def on_checked(
        self: DiskIntake, origin: Any, verdicts: Any, step: effect_collector.Step
    ) -> None:
        original(self, origin, verdicts, step)
        pool = self.batches.pool
        pooled = [pool.get(verdict.body_id) for verdict in verdicts]
        if all(transaction is None or transaction.entry != pool.node_id for transaction in pooled):
            step.pairs[schema.BATCH + origin.batch] = None

    patch.setattr(DiskIntake, "on_checked", on_checked)


@mutant(make_seed_killer(19), make_seed_killer(34))
def disk_that_lies(patch: pytest.MonkeyPatch) -> None:
    """Drop every third write while fsync reports success (ATC '20). The nodes cannot detect this,
    so the checkers must.
    """
    original = MemoryStore.write
    count = [0]

    def write(self: MemoryStore, batches: Any) -> None:
        count[0] += 1
        if count[0] % 3:
            original(self, batches)

    patch.setattr(MemoryStore, "write", write)


# -- votes and the guard ---------------------------------------------------------------------------


@mutant(
    make_test_killer(test_normal_case.test_restarted_validator_refuses_conflicting_proposal),
    make_test_killer(
        test_double_sign_guard.test_prepare_must_extend_previous_prepare_after_restart
    ),
)
def guard_not_consulted(patch: pytest.MonkeyPatch) -> None:
    """Disable the double-sign guard, so that it allows everything and records nothing (CometBFT
    ADR-056).
    """
    planted_bugs.plant_ignored_guard(patch)


@mutant(
    make_test_killer(test_double_sign_guard.test_vote_types_and_heights_are_tracked_independently)
)
def guard_refuses_whatever_is_lower(patch: pytest.MonkeyPatch) -> None:
    """Make the guard refuse any lower position, which blocks the pipeline at COMMIT(1) after
    PREPARE(2).
    """
    original = double_sign_guard.DoubleSignGuard._try_record_slot

    def is_vacant_if_highest(
        self: double_sign_guard.DoubleSignGuard, kind: int, view: Any, height: Any, link: bytes
    ) -> bool:
        highest = max((slot[1] for slot in self._slots), default=0)
        return height >= highest and original(self, kind, view, height, link)

    patch.setattr(double_sign_guard.DoubleSignGuard, "_try_record_slot", is_vacant_if_highest)


@mutant(
    make_test_killer(test_double_sign_guard.test_joining_a_view_prevents_signing_in_earlier_views)
)
def joining_a_view_keeps_the_floor(patch: pytest.MonkeyPatch) -> None:
    """Let a validator that joined through a NEW-VIEW keep signing in the old view."""
    patch.setattr(double_sign_guard.DoubleSignGuard, "join_view", lambda *_: None)


@mutant(make_test_killer(test_normal_case.test_votes_from_different_views_do_not_combine))
def votes_of_two_views_add_up(patch: pytest.MonkeyPatch) -> None:
    """Combine matching votes from different views into one certificate."""
    original = normal_case.on_vote

    def on_vote(pbft_state: state.PbftState, sender: NodeId, vote: Vote) -> None:
        original(pbft_state, sender, replace(vote, view=pbft_state.view))

    patch.setattr(normal_case, "on_vote", on_vote)
    patch.setattr(state.PbftState, "_verify_vote", lambda *_: True)


@mutant(make_test_killer(test_normal_case.test_three_of_five_votes_are_not_a_quorum))
def quorum_of_2f_plus_1(patch: pytest.MonkeyPatch) -> None:
    """Use 2f+1 as the quorum, so that with five validators {a,b,c} and {c,d,e} share only c."""
    patch.setattr(state, "pbft_quorum_size", lambda members: 2 * ((members - 1) // 3) + 1)


@mutant(make_test_killer(test_normal_case.test_child_of_unprepared_block_gets_no_prepare_vote))
def prepare_for_a_child_of_another_parent(patch: pytest.MonkeyPatch) -> None:
    """Prepare a block on a different parent. If a leader certifies 1 and then 2' on 1', PREPARE(2')
    implies a block that was never prepared.
    """
    planted_bugs.plant_prepare_for_wrong_parent(patch)


@mutant(make_test_killer(test_normal_case.test_prepares_do_not_count_as_commits))
def commit_after_prepares(patch: pytest.MonkeyPatch) -> None:
    """Treat a prepared certificate as a commit, a shortcut that breaks the view change."""
    original = normal_case._on_prepared

    def on_prepared(pbft_state: state.PbftState, certificate: Certificate) -> None:
        original(pbft_state, certificate)
        normal_case.on_commit_certificate(pbft_state, certificate, 0)

    patch.setattr(normal_case, "_on_prepared", on_prepared)


# -- the view change -------------------------------------------------------------------------------


@mutant(make_test_killer(test_view_change.test_chain_tip_is_highest_certified_block_within_view))
def tip_by_view_alone(patch: pytest.MonkeyPatch) -> None:
    """Select the tip by view alone. If view 0 commits blocks 1 and 2, a validator that knows only 1
    can set the tip, and 2 is replaced.
    """
    tip_of = planted_bugs.make_tip_selector(lambda certificate: certificate.view)
    patch.setattr(view_change, "select_tip", tip_of)


@mutant(make_test_killer(test_view_change.test_later_view_outranks_greater_height))
def tip_by_height_first(patch: pytest.MonkeyPatch) -> None:
    """Select the tip by height first. If view 0 prepares blocks 1 and 2, and view 1 commits another
    1, view 2 picks the stale 2.
    """
    planted_bugs.plant_tip_by_height_first(patch)


@mutant(make_test_killer(test_view_change.test_block_finalized_only_by_crashed_leader_is_preserved))
def prepared_request_lost_in_a_view_change(patch: pytest.MonkeyPatch) -> None:
    """Omit the prepared certificate from view changes (indy-plenum PR 1268)."""
    planted_bugs.plant_view_change_without_proof(patch)


@mutant(make_test_killer(test_view_change.test_view_change_after_restart_has_commit_certificate))
def view_change_omits_the_commit_certificate(patch: pytest.MonkeyPatch) -> None:
    """Omit a committed block's certificate from view changes, even if only this validator has
    it.
    """
    original = view_change.sign_view_change

    def sign_without_commit(
        pbft_state: state.PbftState, view: Any, certificate: Certificate | None
    ) -> ViewChange:
        commits = certificate is not None and certificate.commits
        return original(pbft_state, view, None if commits else certificate)

    patch.setattr(view_change, "sign_view_change", sign_without_commit)


@mutant(make_test_killer(test_view_change.test_new_view_requires_quorum_of_view_changes))
def new_view_of_too_few(patch: pytest.MonkeyPatch) -> None:
    """Accept a new view with only two of four view changes."""
    patch.setattr(view_change, "_is_valid_new_view", lambda *_: True)


@mutant(make_test_killer(test_view_change.test_view_change_with_invalid_certificate_is_ignored))
def certificates_of_view_changes_unchecked(patch: pytest.MonkeyPatch) -> None:
    """Skip verifying the certificates in view changes, so that a forged one becomes every
    validator's tip.
    """
    patch.setattr(view_change, "is_valid_certificate", lambda *_: True)


@mutant(make_test_killer(test_normal_case.test_carried_over_block_is_not_validated_as_new_proposal))
def time_test_on_carried_over_blocks(patch: pytest.MonkeyPatch) -> None:
    """Check the timestamp of carried-over blocks, so that no view can commit a prepared block once
    it is old (indy-plenum 1488).
    """
    patch.setattr(
        normal_case,
        "ValidateBlock",
        lambda view, block, _, age: ValidateBlock(view, block, True, age),
    )


@mutant(make_test_killer(test_normal_case.test_view_age_counts_from_last_certificate))
def lateness_by_the_absolute_view(patch: pytest.MonkeyPatch) -> None:
    """Scale the timestamp tolerance by the absolute view number, so that at view 1,000 a leader can
    freeze block time for hours.
    """
    patch.setattr(
        normal_case,
        "ValidateBlock",
        lambda view, block, fresh, _: ValidateBlock(view, block, fresh, view),
    )


@mutant(make_test_killer(test_view_change.test_validator_in_later_view_counts_towards_quorum))
def members_further_ahead_do_not_count(patch: pytest.MonkeyPatch) -> None:
    """Ignore view changes for higher views. With two validators waiting for view 1, one in view 2
    and one down, the network deadlocks.
    """
    original = view_change._maybe_start_new_view

    def open_(pbft_state: state.PbftState, now_ms: int) -> None:
        same_view_changes = [
            change for change in pbft_state.view_changes.values() if change.view == pbft_state.view
        ]
        if len(same_view_changes) >= pbft_state.quorum:
            original(pbft_state, now_ms)

    patch.setattr(view_change, "_maybe_start_new_view", open_)


@mutant(make_test_killer(test_view_change.test_view_change_continues_after_a_restart))
def own_view_change_forgotten_after_a_restart(patch: pytest.MonkeyPatch) -> None:
    """Forget a validator's own view change on restart, so that q view changes are never collected
    for that view.
    """
    original = core.Pbft.__init__

    def init(
        self: core.Pbft, setup: Any, crypto: Any, restored: RestoredState, now_ms: int
    ) -> None:
        original(self, setup, crypto, restored, now_ms)
        self._state.view_changes.clear()
        self._state.own_view_change = None
        if not self._state.active:
            self._state.view_timer.on_view_left(now_ms)

    patch.setattr(core.Pbft, "__init__", init)


@mutant(make_test_killer(test_view_change.test_restarted_leader_starts_view_change))
def restarted_leader_goes_on(patch: pytest.MonkeyPatch) -> None:
    """Let a restarted leader propose in a view in which it may already have proposed a different
    block.
    """
    original = core.Pbft.__init__

    def init(
        self: core.Pbft, setup: Any, crypto: Any, restored: RestoredState, now_ms: int
    ) -> None:
        original(self, setup, crypto, restored, now_ms)
        self._must_leave_initial_view, self._state.may_lead = False, True

    patch.setattr(core.Pbft, "__init__", init)


@mutant(make_test_killer(test_early_proposals.test_first_proposal_of_view_waits_for_disk_sync))
def no_proposal_waits_for_the_disk(patch: pytest.MonkeyPatch) -> None:
    """Let a leader propose before its view is durable, so that after a restart it leads the same
    view with a different block.
    """

    def propose_early(state: Any, message: Any, to: NodeId | None = None) -> None:
        is_proposal = isinstance(message, Proposal)
        state.effects.append(
            engine_api.SendMessage(MESSAGE.encode(message), to, after_sync=not is_proposal)
        )

    patch.setattr(state.PbftState, "send_after_sync", propose_early)


@mutant(make_test_killer(test_early_proposals.test_restarted_leader_does_not_lead_same_view_again))
def view_is_led_again_after_a_restart(patch: pytest.MonkeyPatch) -> None:
    """Let a leader start over when it or its peers reopen its view, which produces two proposals
    for one height.
    """
    original = state.PbftState.begin_view

    def begin_view(self: state.PbftState, view: View, active: bool) -> None:
        original(self, view, active)
        self.may_lead = True

    patch.setattr(state.PbftState, "begin_view", begin_view)


@mutant(make_test_killer(test_normal_case.test_isolated_leader_stays_in_view_without_busy_looping))
def deadline_in_the_past_while_isolated(patch: pytest.MonkeyPatch) -> None:
    """Leave an isolated validator's deadline in the past, so that it requests ticks in a busy
    loop.
    """

    def get_next_tick_ms(self: core.Pbft) -> int:
        tick_ms = original(self)
        return min(tick_ms, self._state.view_timer.deadline_ms or tick_ms)

    original = core.Pbft._next_tick_ms
    patch.setattr(core.Pbft, "_next_tick_ms", get_next_tick_ms)


# -- the ledger ------------------------------------------------------------------------------------


@mutant(
    make_test_killer(test_validation.test_block_repeating_ordered_transaction_is_refused),
    make_seed_killer(1),
)
def exactly_once_off(patch: pytest.MonkeyPatch) -> None:
    """Disable duplicate detection, so that a transaction is ordered and paid twice."""
    patch.setattr(state_machine, "_find_ordering_error", lambda *_: None)
    patch.setattr(block_builder.BlockBuilder, "_filter_orderable", lambda self, bodies, *_: bodies)
    patch.setattr(client_intake, "find_existing_outcome", lambda *_: None)
    patch.setattr(
        Batches,
        "filter_orderable",
        lambda self, bodies: [body for body in bodies if body.body_id not in self.pool],
    )
    patch.setattr(UsedIds, "find_digest", lambda *_: None)
    patch.setattr(Mempool, "filter_known", Mempool.filter_pending)


def transfer_with_extra_cent(working: WorkingSet, transaction: Transfer, debtor: Account) -> Any:
    decision = PLAIN_TRANSFER(working, transaction, debtor)
    if decision.status == 1:
        creditor, code = working.changed_accounts[transaction.creditor], transaction.asset
        creditor.set_balance(code, creditor.balance(code) + 1)
    return decision


PLAIN_TRANSFER = state_machine._CONTRACTS_BY_LEVEL[NEWEST][Transfer]


@mutant(make_seed_killer(1))
def one_cent_too_many(patch: pytest.MonkeyPatch) -> None:
    """Credit one cent too much. The node's conservation invariant must halt it before it signs."""
    patch.setitem(state_machine._CONTRACTS_BY_LEVEL[NEWEST], Transfer, transfer_with_extra_cent)


@mutant(make_seed_killer(1))
def one_cent_too_many_and_no_invariant(patch: pytest.MonkeyPatch) -> None:
    """Credit one cent too much with the node's invariant disabled. The simulator's model must
    detect it.
    """
    patch.setitem(state_machine._CONTRACTS_BY_LEVEL[NEWEST], Transfer, transfer_with_extra_cent)
    patch.setattr(state_machine, "check_supply", lambda *_: None)
    patch.setattr(invariants, "check_supply", lambda *_: None)


@mutant(
    make_test_killer(
        test_catch_up.test_invalid_response_is_ignored_and_next_peer_is_asked,
        test_catch_up.altered_transactions,
        fixture=test_catch_up.cluster,
    ),
    make_seed_killer(78),
)
def transactions_of_a_run_unchecked(patch: pytest.MonkeyPatch) -> None:
    """Skip verifying fetched transactions, so that a peer halts an honest node by sending genuine
    headers with other bodies.
    """

    class AlwaysEqual(bytes):
        __hash__ = bytes.__hash__

        def __eq__(self, _: object) -> bool:
            return True

        def __ne__(self, _: object) -> bool:
            return False

    patch.setattr(catch_up, "merkle_root", lambda _: AlwaysEqual())


@mutant(
    make_test_killer(test_pool.test_first_sweep_finds_all_overdue_transactions), make_seed_killer(8)
)
def expired_transactions_stay(patch: pytest.MonkeyPatch) -> None:
    """Never remove expired transactions from the mempool, so that after a restart they stay overdue
    and cause endless view changes.
    """
    patch.setattr(Mempool, "find_expired", lambda *_: [])


@mutant(
    make_test_killer(test_accounts.test_eviction_never_exposes_stale_account), make_seed_killer(7)
)
def fetched_rows_outlive_their_block(patch: pytest.MonkeyPatch) -> None:
    """Keep an unused prefetched account row after the next block changes the account, and serve it
    as current.
    """
    original = AccountCache.update

    def update(self: AccountCache, changed: Mapping[bytes, Account]) -> None:
        fetched = self._prefetched_rows
        original(self, changed)
        self._prefetched_rows = fetched

    patch.setattr(AccountCache, "update", update)


@mutant(make_seed_killer(72))
def far_deadlines_are_taken_in(patch: pytest.MonkeyPatch) -> None:
    """Accept a transaction that a Byzantine validator forwards with a deadline ten years ahead."""
    patch.setattr(PeerIntake, "_deadline_ms_max", lambda *_: 2**63)


# -- validator set changes -------------------------------------------------------------------------


@mutant(
    make_test_killer(test_engine_epochs.test_epoch_changes_while_pipeline_is_full, 3),
    make_test_killer(test_engine_epochs.test_child_of_epoch_closing_block_is_not_validated, False),
)
def epoch_change_inside_the_pipeline(patch: pytest.MonkeyPatch) -> None:
    """Let the old validators propose and vote on blocks after the one that changes the validator
    set (P18).
    """
    patch.setattr(state.PbftState, "is_last_in_epoch", lambda *_: False)


@mutant(make_test_killer(test_epoch_change.test_spare_validator_signs_nothing_before_it_joins))
def spare_votes_in_its_old_epoch(patch: pytest.MonkeyPatch) -> None:
    """Let a spare vote before its epoch begins, so that its bank has two votes and quorums may not
    intersect (P27).
    """

    def build_engine(name: str, setup: engine_api.Setup, *args: Any) -> engine_api.Engine:
        keys = {**setup.vote_keys, setup.node_id: bytes(32)}
        return core.Pbft(dataclasses.replace(setup, vote_keys=keys), *args)

    patch.setattr(replica, "create_engine", build_engine)
    patch.setattr(replica.Replica, "is_voter", property(lambda _: True))


@mutant(
    make_test_killer(test_engine_epochs.test_next_epoch_starts_at_view_zero_without_certificate)
)
def certificate_of_the_old_epoch_is_carried_over(patch: pytest.MonkeyPatch) -> None:
    """Carry the closing block's certificate into the next epoch, whose validators cannot verify it,
    so that no view ever opens.
    """
    original = core.Pbft.__init__

    def init(
        self: core.Pbft, setup: Any, crypto: Any, restored: RestoredState, now_ms: int
    ) -> None:
        original(self, setup, crypto, restored, now_ms)
        self._state.high_certificate = restored.final

    patch.setattr(core.Pbft, "__init__", init)


@mutant(make_test_killer(test_membership.test_member_id_cannot_be_reused))
def retired_ids_come_back(patch: pytest.MonkeyPatch) -> None:
    """Let a bank rejoin under a retired id after losing its disk, so that it signs at positions
    that it has forgotten.
    """
    patch.setattr(
        membership,
        "_collect_used_ids",
        lambda _, member_set: {member.id for member in member_set.members},
    )
