"""Mutants for non-inclusion proofs and expiry windows. They prove an ordered payment absent, or
make a lost payment unprovable.
"""

import inspect
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tallystick.contracts import replay_protection
from tallystick.contracts.aml import rolling_window as sums
from tallystick.network.proofs import expiry_windows, non_inclusion, verification_result
from tallystick.network.wire.bounds import PIPELINE_MAX
from tallystick.network.wire.genesis import Genesis
from tallystick.node.core.ledger import pruning_boundary, schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.used_ids import TakenIds
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.prune import pruner
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, mutant
from tests.mutants.sealed_rows import in_a_folder
from tests.unit.contracts import test_closing, test_state
from tests.unit.network.proofs import test_non_inclusion
from tests.unit.node.core.ledger import test_reserved_ids
from tests.unit.node.maintenance.prune import test_online_pruner, test_pruner


@mutant(play(test_non_inclusion.test_a_gap_between_the_neighbours_is_seen))
def gap_between_neighbours_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """Accept any two entries around a payment as proof of non-inclusion, even if the payment is
    between them.
    """
    real = verification_result.expect

    def expect(condition: bool, sentence: str) -> None:
        real(condition or sentence.startswith("the two neighbouring entries"), sentence)

    patch.setattr("tallystick.network.proofs.non_inclusion.expect", expect)


@mutant(
    play(test_non_inclusion.test_a_strangers_copies_neither_hide_the_absence_nor_feign_the_digest)
)
def strangers_copies_count(patch: pytest.MonkeyPatch) -> None:
    """Let a copy of a payment signed with a stranger's keys block the payment's non-inclusion
    proof.
    """
    patch.setattr(
        non_inclusion,
        "lowest_authorized_entry",
        lambda account, id_, digest: account + id_ + digest + b"\0",
    )


@mutant(play(test_closing.test_a_block_hashes_no_more_than_its_share, lab=test_closing.place))
def a_window_is_hashed_at_once(patch: pytest.MonkeyPatch) -> None:
    """Hash a whole minute's expiry window in one block, which stalls every validator for a third of
    a second.
    """
    begun = replay_protection._WindowCloser.__init__

    def begin(self: Any, *arguments: Any) -> None:
        begun(self, *arguments)
        self._left = 2**31

    patch.setattr(replay_protection._WindowCloser, "__init__", begin)


@mutant(
    play(
        test_closing.test_a_deadline_at_the_last_millisecond_of_its_window_may_still_be_ordered,
        lab=test_closing.place,
    )
)
def a_window_closes_a_millisecond_early(patch: pytest.MonkeyPatch) -> None:
    """Close an expiry window 1 ms early, so that a payment ordered in its last millisecond is
    missing from its tree.
    """
    early = "tallystick.contracts.replay_protection.window_start"
    patch.setattr(early, lambda at, width: expiry_windows.window_start(at + 1, width))


def payments_are_pruned() -> None:
    """Run the pruning test as pytest would, in a temporary directory."""
    lab = inspect.unwrap(test_pruner.lab)()
    with TemporaryDirectory() as folder:
        test_pruner.test_what_was_settled_is_never_absent_while_its_id_is_taken(lab, Path(folder))


def pruning_takes(patch: pytest.MonkeyPatch, table: bytes) -> None:
    honest = pruner.next_prunable_range

    def greedy(store: Store, genesis: Genesis, keep_ms: int = 0) -> pruner.PrunableRange | None:
        piece = honest(store, genesis, keep_ms)
        if piece is None:
            return None
        gone = dict.fromkeys(key for key, _ in store.scan(table))
        return replace(piece, steps=[*piece.steps, gone])

    patch.setattr(pruner, "next_prunable_range", greedy)


@mutant(payments_are_pruned)
def what_was_consumed_is_pruned(patch: pytest.MonkeyPatch) -> None:
    """Prune the entries of closed windows with their blocks, so that a settled payment is in no
    window (L3).
    """
    pruning_takes(patch, schema.CONSUMED)


@mutant(payments_are_pruned)
def taken_ids_are_pruned(patch: pytest.MonkeyPatch) -> None:
    """Free used ids when a node prunes instead of when the protocol says, so that a second digest
    could be ordered (L8).
    """
    pruning_takes(patch, schema.TAKEN)


@mutant(
    in_a_folder(
        test_online_pruner.test_an_id_that_is_taken_again_while_its_first_block_leaves_stays_taken
    )
)
def an_id_that_is_taken_again_leaves_with_its_first_block(patch: pytest.MonkeyPatch) -> None:
    """Delete an id's row even though the id was reused after the pruner read it, so that the id is
    free on this node only.
    """
    patch.setattr(pruning_boundary, "without_retaken", lambda pairs, read_at, row: pairs)


@mutant(test_reserved_ids.test_the_network_agrees_on_when_an_id_is_free_and_a_late_member_too)
def ids_are_taken_for_as_long_as_a_row_is_there(patch: pytest.MonkeyPatch) -> None:
    """Treat an id as used for as long as its row exists, so that validators that pruned differently
    disagree.
    """
    honest = TakenIds.taken_by
    patch.setattr(TakenIds, "taken_by", lambda mine, key, since_ms=0: honest(mine, key))


@mutant(
    play(
        test_online_pruner.test_a_payment_of_long_ago_that_is_handed_in_again_is_not_said_to_be_merely_late,
        lab=test_online_pruner.lab,
    )
)
def what_was_forgotten_was_never_paid(patch: pytest.MonkeyPatch) -> None:
    """Report a settled payment whose block was pruned as expired, so that its bank signs it again
    under the freed id and pays twice.
    """
    patch.setattr(Ledger, "may_have_forgotten", lambda mine, valid_until_ms: False)


@mutant(play(test_state.test_a_bucket_and_a_sum_saturate))
def sums_of_turnover_overflow(patch: pytest.MonkeyPatch) -> None:
    """Remove the cap on an account's daily total, so that it eventually cannot be encoded (L6)."""
    patch.setattr(sums, "AMOUNT_MINOR_MAX", 2**70)


@mutant(
    play(
        test_online_pruner.test_an_id_that_was_taken_again_before_its_first_block_leaves_stays_taken
    )
)
def nobody_takes_an_id_again(patch: pytest.MonkeyPatch) -> None:
    """Make the pruner assume that ids are never reused, so that it frees one that a later block has
    used (L8).
    """
    patch.setattr(TakenIds, "may_be_retaken", lambda *_: False)


@mutant(
    play(
        test_online_pruner.test_an_id_stays_taken_though_who_took_it_again_stood_far_above_the_last_final_block
    )
)
def who_takes_an_id_again_stands_right_above_the_last_final_block(
    patch: pytest.MonkeyPatch,
) -> None:
    """Make a lagging validator delete the row of a reused id, so that it disagrees when the id is
    used a third time.
    """
    honest = Ledger.highest
    patch.setattr(Ledger, "highest", lambda mine: min(honest(mine), mine.height + PIPELINE_MAX - 1))


ABSENCES = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
