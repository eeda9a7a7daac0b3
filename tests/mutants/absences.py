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
from tallystick.node.core.ledger.used_ids import UsedIds
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.prune import pruner
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.mutants.sealed_rows import make_temp_dir_killer
from tests.unit.contracts import test_expiry_windows, test_state
from tests.unit.network.proofs import test_non_inclusion
from tests.unit.node.core.ledger import test_reserved_ids
from tests.unit.node.maintenance.prune import test_online_pruner, test_pruner


@mutant(make_test_killer(test_non_inclusion.test_non_adjacent_neighbors_are_rejected))
def gap_between_neighbours_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """Accept any two entries around a payment as proof of non-inclusion, even if the payment is
    between them.
    """
    original = verification_result.require_proof

    def expect(condition: bool, message: str) -> None:
        original(condition or message.startswith("the two neighbouring entries"), message)

    patch.setattr("tallystick.network.proofs.non_inclusion.require_proof", expect)


@mutant(make_test_killer(test_non_inclusion.test_unauthorized_copies_do_not_affect_non_inclusion))
def foreign_copy_blocks_absence_proof(patch: pytest.MonkeyPatch) -> None:
    """Let a copy of a payment signed with a stranger's keys block the payment's non-inclusion
    proof.
    """
    patch.setattr(
        non_inclusion,
        "lowest_authorized_entry",
        lambda account, id_, digest: account + id_ + digest + b"\0",
    )


@mutant(
    make_test_killer(
        test_expiry_windows.test_hashing_per_block_is_limited, fixture=test_expiry_windows.funded
    )
)
def window_is_hashed_in_one_block(patch: pytest.MonkeyPatch) -> None:
    """Hash a whole minute's expiry window in one block, which stalls every validator for a third of
    a second.
    """
    original = replay_protection._WindowCloser.__init__

    def patched_init(self: Any, *arguments: Any) -> None:
        original(self, *arguments)
        self._entries_left = 2**31

    patch.setattr(replay_protection._WindowCloser, "__init__", patched_init)


@mutant(
    make_test_killer(
        test_expiry_windows.test_transaction_with_deadline_in_last_millisecond_of_window_is_accepted,
        fixture=test_expiry_windows.funded,
    )
)
def window_closes_one_ms_early(patch: pytest.MonkeyPatch) -> None:
    """Close an expiry window 1 ms early, so that a payment ordered in its last millisecond is
    missing from its tree.
    """
    target = "tallystick.contracts.replay_protection.window_start"
    patch.setattr(
        target, lambda time_ms, window_ms: expiry_windows.window_start(time_ms + 1, window_ms)
    )


def run_pruning_test() -> None:
    """Run the pruning test as pytest would, in a temporary directory."""
    replicas = inspect.unwrap(test_pruner.replicas)()
    with TemporaryDirectory() as folder:
        test_pruner.test_reserved_id_gets_no_non_inclusion_proof(replicas, Path(folder))


def patch_pruner_to_delete_table(patch: pytest.MonkeyPatch, table: bytes) -> None:
    original = pruner.find_prunable_range

    def prune_whole_table(
        store: Store, genesis: Genesis, keep_ms: int = 0
    ) -> pruner.PrunableRange | None:
        block_range = original(store, genesis, keep_ms)
        if block_range is None:
            return None
        deletions = dict.fromkeys(key for key, _ in store.scan(table))
        return replace(block_range, steps=[*block_range.steps, deletions])

    patch.setattr(pruner, "find_prunable_range", prune_whole_table)


@mutant(run_pruning_test)
def window_entries_are_pruned(patch: pytest.MonkeyPatch) -> None:
    """Prune the entries of closed windows with their blocks, so that a settled payment is in no
    window (L3).
    """
    patch_pruner_to_delete_table(patch, schema.CONSUMED)


@mutant(run_pruning_test)
def used_ids_are_pruned(patch: pytest.MonkeyPatch) -> None:
    """Free used ids when a node prunes instead of when the protocol says, so that a second digest
    could be ordered (L8).
    """
    patch_pruner_to_delete_table(patch, schema.TAKEN)


@mutant(make_temp_dir_killer(test_online_pruner.test_id_reused_during_pruning_stays_reserved))
def reused_id_is_pruned_with_first_block(patch: pytest.MonkeyPatch) -> None:
    """Delete an id's row even though the id was reused after the pruner read it, so that the id is
    free on this node only.
    """
    patch.setattr(pruning_boundary, "exclude_reused_ids", lambda pairs, read_at, row: pairs)


@mutant(test_reserved_ids.test_all_validators_agree_when_id_becomes_reusable)
def id_is_used_while_its_row_exists(patch: pytest.MonkeyPatch) -> None:
    """Treat an id as used for as long as its row exists, so that validators that pruned differently
    disagree.
    """
    original = UsedIds.find_digest
    patch.setattr(UsedIds, "find_digest", lambda self, key, since_ms=0: original(self, key))


@mutant(
    make_test_killer(
        test_online_pruner.test_resubmitting_pruned_payment_gives_below_snapshot_error,
        fixture=test_online_pruner.replicas,
    )
)
def pruned_payment_is_reported_expired(patch: pytest.MonkeyPatch) -> None:
    """Report a settled payment whose block was pruned as expired, so that its bank signs it again
    under the freed id and pays twice.
    """
    patch.setattr(Ledger, "may_have_pruned", lambda self, valid_until_ms: False)


@mutant(make_test_killer(test_state.test_bucket_and_sum_saturate_instead_of_overflowing))
def daily_total_overflows(patch: pytest.MonkeyPatch) -> None:
    """Remove the cap on an account's daily total, so that it eventually cannot be encoded (L6)."""
    patch.setattr(sums, "AMOUNT_MINOR_MAX", 2**70)


@mutant(make_test_killer(test_online_pruner.test_id_reused_before_pruning_stays_reserved))
def pruner_assumes_no_id_reuse(patch: pytest.MonkeyPatch) -> None:
    """Make the pruner assume that ids are never reused, so that it frees one that a later block has
    used (L8).
    """
    patch.setattr(UsedIds, "may_be_reused", lambda *_: False)


@mutant(make_test_killer(test_online_pruner.test_id_reused_in_non_final_block_stays_reserved))
def lagging_validator_prunes_reused_id(
    patch: pytest.MonkeyPatch,
) -> None:
    """Make a lagging validator delete the row of a reused id, so that it disagrees when the id is
    used a third time.
    """
    original = Ledger.highest_executed_height
    patch.setattr(
        Ledger,
        "highest_executed_height",
        lambda self: min(original(self), self.height + PIPELINE_MAX - 1),
    )


ABSENCES = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
