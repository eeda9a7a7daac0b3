"""Mutants that wrongly trust the disk, by retrying a failed sync or overlooking lost files and
rows.
"""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import plyvel
import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.node.core import recovery
from tallystick.node.core.effects import DiskBatch
from tallystick.node.maintenance import data_folder as folder
from tallystick.node.runtime.disk_writer import DiskWriter
from tallystick.node.storage import guard_file, leveldb, wal_repair
from tallystick.wallet.cli.payment_file import journal
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.node.core import test_restart
from tests.unit.node.runtime import test_disk_writer
from tests.unit.node.storage import test_power_cuts, test_stores, test_wal_repair


@mutant(play(test_disk_writer.test_a_failed_sync_is_told_once_and_nothing_is_written_after_it))
def failed_sync_is_tried_again(patch: pytest.MonkeyPatch) -> None:
    """Retry a failed sync, which reports success although the kernel has dropped the pages (S1; ATC
    '20).
    """

    def write(self: DiskWriter, batches: Sequence[DiskBatch]) -> None:
        try:
            honest(self, batches)
        except OperationalError:
            honest(self, batches)

    honest = DiskWriter._write
    patch.setattr(DiskWriter, "_write", write)


@mutant(play(test_stores.test_a_database_without_its_current_file_is_not_begun_anew))
def lost_database_is_begun_anew(patch: pytest.MonkeyPatch) -> None:
    """Let LevelDB create an empty database if the rename of CURRENT was lost, which discards the
    whole ledger (S2; LevelDB 195).
    """
    patch.setattr(leveldb, "has_rows", lambda _: False)


@mutant(play(test_stores.test_a_flipped_bit_in_the_log_is_not_a_torn_tail))
def damage_is_taken_for_a_torn_tail(patch: pytest.MonkeyPatch) -> None:
    """Silently skip log data after a bad checksum and keep running (S3; FAST '18)."""

    def lenient(path: str, **options: Any) -> Any:
        return plyvel.DB(path, **options | {"paranoid_checks": False})

    patch.setattr(leveldb, "plyvel", SimpleNamespace(DB=lenient, Error=plyvel.Error))
    patch.setattr(leveldb, "drop_torn_write", lambda folder: None)


@mutant(
    *(play(test_power_cuts.test_a_file_that_was_written_durably_outlives_a_power_cut, name)
    for name in ("guard", "segment", "payments.journal"))
)  # fmt: skip
def new_names_are_not_synced(patch: pytest.MonkeyPatch) -> None:
    """Sync files but not their directories, so that a power failure loses a guard file, pruned
    blocks or a payment journal (R11; etcd 6368).
    """
    for module in (guard_file, folder, journal):
        patch.setattr(module, "sync_folder", lambda _: None)


@mutant(
    play(test_restart.test_a_guard_ahead_of_its_database_refuses_to_start),
    play(test_restart.test_another_nodes_database_under_our_guard_refuses_to_start),
    play(test_restart.test_a_database_that_lost_the_engines_record_refuses_to_start, "pbft"),
    play(test_restart.test_a_database_that_lost_the_engines_record_refuses_to_start, "raft"),
)
def any_database_will_do(patch: pytest.MonkeyPatch) -> None:
    """Start a validator with any database, even an older one, another node's, or one with a missing
    row (R12, P7).
    """
    patch.setattr(recovery, "guard_fault", lambda *_: None)


@mutant(play(test_wal_repair.test_zeros_in_what_was_acknowledged_are_damage))
def whatever_is_unreadable_is_cut_off(patch: pytest.MonkeyPatch) -> None:
    """Treat any hole in the log as a torn final write, which discards all acknowledged writes after
    it.
    """
    patch.setattr(wal_repair, "_is_whole", lambda log, at: False)


@mutant(
    play(
        test_wal_repair.test_the_write_under_way_is_left_out_whichever_of_its_pages_are_zeros,
        rows=4,
    )
)
def the_write_under_way_stays_in_the_log(patch: pytest.MonkeyPatch) -> None:
    """Leave a torn final write in the log, so that the database does not open and the validator
    must return under its spare id.
    """
    patch.setattr(leveldb, "drop_torn_write", lambda folder: None)


DISKS = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
