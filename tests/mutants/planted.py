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
from tallystick.consensus.engine_api import Restored, ValidateBlock
from tallystick.consensus.pbft import engine as core
from tallystick.consensus.pbft import normal_case, state, view_change
from tallystick.consensus.pbft.messages import MESSAGE, Proposal, ViewChange, Vote
from tallystick.contracts import invariants, membership, state_machine
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.frames import pack
from tallystick.network.wire.ids import NodeId, View
from tallystick.network.wire.transactions import Transfer
from tallystick.node.core import effect_collector, replica
from tallystick.node.core.effects import SendNow
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import Accounts
from tallystick.node.core.ledger.used_ids import TakenIds
from tallystick.node.core.mempool import client_intake
from tallystick.node.core.mempool.durable_batches import Batches
from tallystick.node.core.mempool.intake import DiskIntake
from tallystick.node.core.mempool.peer_intake import MemberIntake
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.proposals import block_builder
from tallystick.node.core.sync import catch_up
from tallystick.node.storage.memory_store import MemoryStore
from tests.explorer import test_explorer
from tests.mutants.killers import play, scenario, seed
from tests.sim import test_set_back
from tests.unit.consensus.accountability import test_double_sign_guard
from tests.unit.consensus.pbft import test_epochs as test_engine_epochs
from tests.unit.consensus.pbft import test_normal_case, test_rollback_detection, test_view_change
from tests.unit.contracts import test_membership
from tests.unit.node.core import test_epoch_change, test_restart
from tests.unit.node.core.ledger import test_accounts
from tests.unit.node.core.mempool import test_pool
from tests.unit.node.core.proposals import test_early_proposals, test_validation
from tests.unit.node.core.sync import test_catch_up

Plant = Callable[[pytest.MonkeyPatch], None]
Killer = Callable[[], None]


@dataclass(frozen=True)
class Mutant:
    name: str
    story: str
    plant: Plant
    killers: tuple[Killer, ...]


MUTANTS: list[Mutant] = []


def mutant(*killers: Killer) -> Callable[[Plant], Plant]:
    """Return a decorator that registers a mutant under its function's name, with the docstring as
    its description.
    """

    def register(plant: Plant) -> Plant:
        MUTANTS.append(Mutant(plant.__name__, (plant.__doc__ or "").strip(), plant, killers))
        return plant

    return register


# -- rollback detection ----------------------------------------------------------------------------


@mutant(
    scenario("pbft/machine_snapshot"),
    scenario("raft/machine_snapshot"),
    play(test_rollback_detection.test_a_forgotten_view_change_halts_it),
    play(test_restart.test_a_machine_that_was_set_back_halts_before_it_signs, "pbft"),
    play(test_restart.test_a_machine_that_was_set_back_halts_before_it_signs, "raft"),
    play(test_set_back.test_a_machine_that_is_set_back_halts_before_it_signs, "pbft"),
    play(test_set_back.test_a_machine_that_is_set_back_halts_before_it_signs, "raft"),
)
def starts_without_asking_its_peers(patch: pytest.MonkeyPatch) -> None:
    """Skip the rollback check, so that a machine whose guard and database were both rolled back
    votes from outdated state (P17).
    """
    patch.setattr(rollback_detection, "begin", lambda *_: None)


@mutant(play(test_rollback_detection.test_a_claim_without_the_keys_signature_halts_nobody_and_blames_the_liar))  # fmt: skip
def believes_what_peers_say_that_it_signed(patch: pytest.MonkeyPatch) -> None:
    """Trust peers' unverified claims about what this key signed, so that one Byzantine peer halts
    every validator that restarts.
    """
    patch.setattr(rollback_detection, "has_valid_signature", lambda *_: True)


# -- durability ------------------------------------------------------------------------------------


@mutant(
    play(test_restart.test_no_vote_leaves_before_its_batch_and_its_guard_are_durable),
    play(test_restart.test_a_holder_signs_only_when_the_batch_is_on_its_disk),
    seed(3),
)
def promise_released_before_durability(patch: pytest.MonkeyPatch) -> None:
    """Send a vote or an acknowledgement before it is durable (etcd 14370, PySyncObj)."""

    def promise(
        self: effect_collector.Step, channel: Any, payload: bytes, to: NodeId | None = None
    ) -> None:
        self.now.append(SendNow(to, pack(channel, payload)))

    patch.setattr(effect_collector.Step, "send_after_sync", promise)


@mutant(play(test_view_change.test_what_is_said_again_is_a_promise_again), seed(3))
def repeated_statements_do_not_wait(patch: pytest.MonkeyPatch) -> None:
    """Retransmit a statement before the record that it depends on is durable."""
    promised = state.PbftState.send_after_sync

    def promise(self: state.PbftState, message: Any, to: NodeId | None = None) -> None:
        if to is None:
            promised(self, message)
        else:
            self.send(message, to)

    patch.setattr(state.PbftState, "send_after_sync", promise)


@mutant(play(test_restart.test_a_member_does_not_count_its_own_vote_before_it_is_durable))
def own_vote_counts_before_it_is_durable(patch: pytest.MonkeyPatch) -> None:
    """Deliver a validator's votes to its own engine before they are durable."""
    carried_out = replica.Replica._carry_out

    def carry_out(self: replica.Replica, effect: Any, now_ms: int) -> Any:
        answer = carried_out(self, effect, now_ms)
        if isinstance(effect, engine_api.SendMessage) and effect.after_sync:
            self._step.durable.own.remove(effect.message)
            return engine_api.MessageReceived(self.me, effect.message)
        return answer

    patch.setattr(replica.Replica, "_carry_out", carry_out)


@mutant(
    play(test_restart.test_a_guard_behind_its_database_catches_up_before_anything_leaves), seed(87)
)
def guard_stays_behind_after_a_crash(patch: pytest.MonkeyPatch) -> None:
    """Leave the guard file outdated after a crash between the database write and the guard
    write.
    """
    patch.setattr(replica.recovery, "guard_to_repeat", lambda *_: None)


@mutant(play(test_restart.test_a_batch_that_is_sent_on_while_it_is_read_back_keeps_its_row))
def batch_row_deleted_while_it_is_needed(patch: pytest.MonkeyPatch) -> None:
    """Delete a reloaded batch that contains nothing new, even though other transactions depend on
    its row.
    """
    plain = DiskIntake.on_checked

    def from_disk(self: DiskIntake, origin: Any, verdicts: Any, to: effect_collector.Step) -> None:
        plain(self, origin, verdicts, to)
        pool = self.batches.pool
        waiting = [pool.get(verdict.body_id) for verdict in verdicts]
        if all(each is None or each.entry != pool.own for each in waiting):
            to.pairs[schema.BATCH + origin.batch] = None

    patch.setattr(DiskIntake, "on_checked", from_disk)


@mutant(seed(19), seed(34))
def disk_that_lies(patch: pytest.MonkeyPatch) -> None:
    """Drop every third write while fsync reports success (ATC '20). The nodes cannot detect this,
    so the checkers must.
    """
    honest = MemoryStore.write
    count = [0]

    def write(self: MemoryStore, batches: Any) -> None:
        count[0] += 1
        if count[0] % 3:
            honest(self, batches)

    patch.setattr(MemoryStore, "write", write)


# -- votes and the guard ---------------------------------------------------------------------------


@mutant(
    play(
        test_normal_case.test_a_restarted_member_prepares_no_second_block_of_an_equivocating_leader
    ),
    play(test_double_sign_guard.test_the_chain_rule_survives_a_restart),
)
def guard_not_consulted(patch: pytest.MonkeyPatch) -> None:
    """Disable the double-sign guard, so that it allows everything and records nothing (CometBFT
    ADR-056).
    """
    test_explorer.guard_not_consulted(patch)


@mutant(play(test_double_sign_guard.test_kinds_and_heights_do_not_stand_in_each_others_way))
def guard_refuses_whatever_is_lower(patch: pytest.MonkeyPatch) -> None:
    """Make the guard refuse any lower position, which blocks the pipeline at COMMIT(1) after
    PREPARE(2).
    """
    vacant = double_sign_guard.Guard._vacant

    def stricter(
        self: double_sign_guard.Guard, kind: int, view: Any, height: Any, link: bytes
    ) -> bool:
        highest = max((place[1] for place in self._slots), default=0)
        return height >= highest and vacant(self, kind, view, height, link)

    patch.setattr(double_sign_guard.Guard, "_vacant", stricter)


@mutant(play(test_double_sign_guard.test_joining_a_view_by_whatever_message_raises_the_floor))
def joining_a_view_keeps_the_floor(patch: pytest.MonkeyPatch) -> None:
    """Let a validator that joined through a NEW-VIEW keep signing in the old view."""
    patch.setattr(double_sign_guard.Guard, "join", lambda *_: None)


@mutant(play(test_normal_case.test_votes_of_two_views_never_add_up))
def votes_of_two_views_add_up(patch: pytest.MonkeyPatch) -> None:
    """Combine matching votes from different views into one certificate."""
    heard = normal_case.on_vote

    def on_vote(at: state.PbftState, sender: NodeId, vote: Vote) -> None:
        heard(at, sender, replace(vote, view=at.view))

    patch.setattr(normal_case, "on_vote", on_vote)
    patch.setattr(state.PbftState, "_genuine", lambda *_: True)


@mutant(play(test_normal_case.test_five_members_do_not_decide_with_three_votes))
def quorum_of_2f_plus_1(patch: pytest.MonkeyPatch) -> None:
    """Use 2f+1 as the quorum, so that with five validators {a,b,c} and {c,d,e} share only c."""
    patch.setattr(state, "quorum_of", lambda members: 2 * ((members - 1) // 3) + 1)


@mutant(play(test_normal_case.test_a_child_of_another_parent_gets_no_prepare))
def prepare_for_a_child_of_another_parent(patch: pytest.MonkeyPatch) -> None:
    """Prepare a block on a different parent. If a leader certifies 1 and then 2' on 1', PREPARE(2')
    implies a block that was never prepared.
    """
    test_explorer.prepare_for_a_child_of_another_parent(patch)


@mutant(play(test_normal_case.test_prepares_do_not_count_as_commits))
def commit_after_prepares(patch: pytest.MonkeyPatch) -> None:
    """Treat a prepared certificate as a commit, a shortcut that breaks the view change."""
    prepared = normal_case._on_prepared

    def on_prepared(at: state.PbftState, certificate: Certificate) -> None:
        prepared(at, certificate)
        normal_case.on_commit_certificate(at, certificate, 0)

    patch.setattr(normal_case, "_on_prepared", on_prepared)


# -- the view change -------------------------------------------------------------------------------


@mutant(play(test_view_change.test_of_one_view_the_tip_is_the_highest))
def tip_by_view_alone(patch: pytest.MonkeyPatch) -> None:
    """Select the tip by view alone. If view 0 commits blocks 1 and 2, a validator that knows only 1
    can set the tip, and 2 is replaced.
    """
    tip_of = test_explorer.largest(lambda certificate: certificate.view)
    patch.setattr(view_change, "tip_of", tip_of)


@mutant(play(test_view_change.test_a_later_view_outranks_a_greater_height))
def tip_by_height_first(patch: pytest.MonkeyPatch) -> None:
    """Select the tip by height first. If view 0 prepares blocks 1 and 2, and view 1 commits another
    1, view 2 picks the stale 2.
    """
    test_explorer.tip_by_height_first(patch)


@mutant(play(test_view_change.test_a_leader_dies_when_it_alone_knows_that_a_block_is_final))
def prepared_request_lost_in_a_view_change(patch: pytest.MonkeyPatch) -> None:
    """Omit the prepared certificate from view changes (indy-plenum PR 1268)."""
    test_explorer.view_changes_show_nothing(patch)


@mutant(play(test_view_change.test_a_member_that_committed_and_then_prepared_nothing_shows_its_commit_certificate))  # fmt: skip
def view_change_omits_the_commit_certificate(patch: pytest.MonkeyPatch) -> None:
    """Omit a committed block's certificate from view changes, even if only this validator has
    it.
    """
    signed = view_change.signed_change

    def omit(at: state.PbftState, view: Any, certificate: Certificate | None) -> ViewChange:
        commits = certificate is not None and certificate.commits
        return signed(at, view, None if commits else certificate)

    patch.setattr(view_change, "signed_change", omit)


@mutant(play(test_view_change.test_a_new_view_shows_q_view_changes))
def new_view_of_too_few(patch: pytest.MonkeyPatch) -> None:
    """Accept a new view with only two of four view changes."""
    patch.setattr(view_change, "_justified", lambda *_: True)


@mutant(play(test_view_change.test_a_view_change_with_a_certificate_that_is_none_does_not_count))
def certificates_of_view_changes_unchecked(patch: pytest.MonkeyPatch) -> None:
    """Skip verifying the certificates in view changes, so that a forged one becomes every
    validator's tip.
    """
    patch.setattr(view_change, "genuine_certificate", lambda *_: True)


@mutant(
    play(test_normal_case.test_a_proposal_is_judged_as_fresh_and_a_tip_that_is_carried_over_is_not)
)
def time_test_on_carried_over_blocks(patch: pytest.MonkeyPatch) -> None:
    """Check the timestamp of carried-over blocks, so that no view can commit a prepared block once
    it is old (indy-plenum 1488).
    """
    patch.setattr(
        normal_case,
        "ValidateBlock",
        lambda view, block, _, age: ValidateBlock(view, block, True, age),
    )


@mutant(play(test_normal_case.test_the_age_of_a_view_is_counted_from_the_last_certificate))
def lateness_by_the_absolute_view(patch: pytest.MonkeyPatch) -> None:
    """Scale the timestamp tolerance by the absolute view number, so that at view 1,000 a leader can
    freeze block time for hours.
    """
    patch.setattr(
        normal_case,
        "ValidateBlock",
        lambda view, block, fresh, _: ValidateBlock(view, block, fresh, view),
    )


@mutant(play(test_view_change.test_one_member_gone_ahead_alone_counts_as_gone))
def members_further_ahead_do_not_count(patch: pytest.MonkeyPatch) -> None:
    """Ignore view changes for higher views. With two validators waiting for view 1, one in view 2
    and one down, the network deadlocks.
    """
    opened = view_change._open

    def open_(at: state.PbftState, now_ms: int) -> None:
        equal = [change for change in at.changes.values() if change.view == at.view]
        if len(equal) >= at.quorum:
            opened(at, now_ms)

    patch.setattr(view_change, "_open", open_)


@mutant(
    *(play(test_view_change.test_after_a_blackout_everybody_leaves_again, down) for down in (2, 3))
)
def own_view_change_forgotten_after_a_restart(patch: pytest.MonkeyPatch) -> None:
    """Forget a validator's own view change on restart, so that q view changes are never collected
    and no timer runs.
    """
    began = core.Pbft.__init__

    def init(self: core.Pbft, setup: Any, crypto: Any, restored: Restored, now_ms: int) -> None:
        began(self, setup, crypto, restored, now_ms)
        self._state.changes.clear()
        if not self._state.active:
            self._state.synchronizer.left(now_ms)

    patch.setattr(core.Pbft, "__init__", init)


@mutant(play(test_view_change.test_a_restarted_leader_hands_its_view_on))
def restarted_leader_goes_on(patch: pytest.MonkeyPatch) -> None:
    """Let a restarted leader propose in a view in which it may already have proposed a different
    block.
    """
    began = core.Pbft.__init__

    def init(self: core.Pbft, setup: Any, crypto: Any, restored: Restored, now_ms: int) -> None:
        began(self, setup, crypto, restored, now_ms)
        self._leave_first, self._state.may_lead = False, True

    patch.setattr(core.Pbft, "__init__", init)


@mutant(play(test_early_proposals.test_the_first_proposal_of_a_view_waits_for_the_disk))
def no_proposal_waits_for_the_disk(patch: pytest.MonkeyPatch) -> None:
    """Let a leader propose before its view is durable, so that after a restart it leads the same
    view with a different block.
    """

    def propose_early(state: Any, message: Any, to: NodeId | None = None) -> None:
        early = isinstance(message, Proposal)
        state.out.append(engine_api.SendMessage(MESSAGE.encode(message), to, after_sync=not early))

    patch.setattr(state.PbftState, "send_after_sync", propose_early)


@mutant(
    play(
        test_early_proposals.test_a_leader_that_is_shown_its_own_view_after_a_restart_does_not_lead_it_again
    )
)
def view_is_led_again_after_a_restart(patch: pytest.MonkeyPatch) -> None:
    """Let a leader start over when it or its peers reopen its view, which produces two proposals
    for one height.
    """
    honest = state.PbftState.begin_view

    def forgetful(self: state.PbftState, view: View, active: bool) -> None:
        honest(self, view, active)
        self.may_lead = True

    patch.setattr(state.PbftState, "begin_view", forgetful)


@mutant(play(test_normal_case.test_a_leader_that_is_alone_wakes_for_nothing), seed(26))
def deadline_in_the_past_while_isolated(patch: pytest.MonkeyPatch) -> None:
    """Leave an isolated validator's deadline in the past, so that it requests ticks in a busy
    loop.
    """
    patch.setattr(state.PbftState, "reaches_quorum", property(lambda _: True))
    patch.setattr(view_change, "start_view_change", lambda *_: None)


# -- the ledger ------------------------------------------------------------------------------------


@mutant(play(test_validation.test_a_block_that_orders_something_again_is_refused), seed(1))
def exactly_once_off(patch: pytest.MonkeyPatch) -> None:
    """Disable duplicate detection, so that a transaction is ordered and paid twice."""
    patch.setattr(state_machine, "_ordering_fault", lambda *_: None)
    patch.setattr(block_builder.BlockBuilder, "_orderable", lambda self, bodies, *_: bodies)
    patch.setattr(client_intake, "known_outcome", lambda *_: None)
    patch.setattr(
        Batches,
        "unknown",
        lambda self, bodies: [body for body in bodies if body.body_id not in self.pool],
    )
    patch.setattr(TakenIds, "taken_by", lambda *_: None)
    patch.setattr(Mempool, "known", Mempool.waiting)


def generous(working: WorkingSet, transaction: Transfer, debtor: Account) -> Any:
    decision = PLAIN_TRANSFER(working, transaction, debtor)
    if decision.status == 1:
        creditor, code = working.changed[transaction.creditor], transaction.asset
        creditor.set_balance(code, creditor.balance(code) + 1)
    return decision


PLAIN_TRANSFER = state_machine._EXECUTED_BY[1][Transfer]


@mutant(seed(1))
def one_cent_too_many(patch: pytest.MonkeyPatch) -> None:
    """Credit one cent too much. The node's conservation invariant must halt it before it signs."""
    patch.setitem(state_machine._EXECUTED_BY[1], Transfer, generous)


@mutant(seed(1))
def one_cent_too_many_and_no_invariant(patch: pytest.MonkeyPatch) -> None:
    """Credit one cent too much with the node's invariant disabled. The simulator's model must
    detect it.
    """
    patch.setitem(state_machine._EXECUTED_BY[1], Transfer, generous)
    patch.setattr(state_machine, "check_supply", lambda *_: None)
    patch.setattr(invariants, "check_supply", lambda *_: None)


@mutant(play(test_catch_up.test_a_hostile_answer_moves_and_stops_nobody, test_catch_up.other_transactions, lab=test_catch_up.lab), seed(78))  # fmt: skip
def transactions_of_a_run_unchecked(patch: pytest.MonkeyPatch) -> None:
    """Skip verifying fetched transactions, so that a peer halts an honest node by sending genuine
    headers with other bodies.
    """

    class Anything(bytes):
        __hash__ = bytes.__hash__

        def __eq__(self, _: object) -> bool:
            return True

        def __ne__(self, _: object) -> bool:
            return False

    patch.setattr(catch_up, "root_of", lambda _: Anything())


@mutant(play(test_pool.test_the_first_look_finds_all_that_is_overdue), seed(8))
def expired_transactions_stay(patch: pytest.MonkeyPatch) -> None:
    """Never remove expired transactions from the mempool, so that after a restart they stay overdue
    and cause endless view changes.
    """
    patch.setattr(Mempool, "expired", lambda *_: [])


@mutant(play(test_accounts.test_no_older_version_comes_back_when_a_newer_one_is_forgotten), seed(7))
def fetched_rows_outlive_their_block(patch: pytest.MonkeyPatch) -> None:
    """Keep an unused prefetched account row after the next block changes the account, and serve it
    as current.
    """
    honest = Accounts.update

    def update(self: Accounts, changed: Mapping[bytes, Account]) -> None:
        fetched = self._fetched
        honest(self, changed)
        self._fetched = fetched

    patch.setattr(Accounts, "update", update)


@mutant(seed(72))
def far_deadlines_are_taken_in(patch: pytest.MonkeyPatch) -> None:
    """Accept a transaction that a Byzantine validator forwards with a deadline ten years ahead."""
    patch.setattr(MemberIntake, "_deadline_ms_max", lambda *_: 2**63)


# -- validator set changes -------------------------------------------------------------------------


@mutant(
    play(test_engine_epochs.test_epoch_change_full_pipeline, 3),
    play(
        test_engine_epochs.test_a_hostile_leaders_child_of_the_last_block_is_not_even_judged, False
    ),
)
def epoch_change_inside_the_pipeline(patch: pytest.MonkeyPatch) -> None:
    """Let the old validators propose and vote on blocks after the one that changes the validator
    set (P18).
    """
    patch.setattr(state.PbftState, "closes", lambda *_: False)


@mutant(play(test_epoch_change.test_a_spare_waits_for_its_epoch))
def spare_votes_in_its_old_epoch(patch: pytest.MonkeyPatch) -> None:
    """Let a spare vote before its epoch begins, so that its bank has two votes and quorums may not
    intersect (P27).
    """

    def engine(name: str, setup: engine_api.Setup, *rest: Any) -> engine_api.Engine:
        keys = {**setup.vote_keys, setup.me: bytes(32)}
        return core.Pbft(dataclasses.replace(setup, vote_keys=keys), *rest)

    patch.setattr(replica, "engine_of", engine)
    patch.setattr(replica.Replica, "votes", property(lambda _: True))


@mutant(play(test_engine_epochs.test_the_next_epoch_begins_with_no_view_and_no_certificate))
def certificate_of_the_old_epoch_is_carried_over(patch: pytest.MonkeyPatch) -> None:
    """Carry the closing block's certificate into the next epoch, whose validators cannot verify it,
    so that no view ever opens.
    """
    begun = core.Pbft.__init__

    def begin(self: core.Pbft, setup: Any, crypto: Any, restored: Restored, now_ms: int) -> None:
        begun(self, setup, crypto, restored, now_ms)
        self._state.high = restored.final

    patch.setattr(core.Pbft, "__init__", begin)


@mutant(play(test_membership.test_no_id_is_used_twice))
def retired_ids_come_back(patch: pytest.MonkeyPatch) -> None:
    """Let a bank rejoin under a retired id after losing its disk, so that it signs at positions
    that it has forgotten.
    """
    patch.setattr(membership, "_used_ids", lambda now: {each.id for each in now.members})
