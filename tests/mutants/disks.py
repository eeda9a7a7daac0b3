"""Mutants that wrongly trust the disk, by retrying a failed sync or overlooking lost files and
rows.
"""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import plyvel
import pytest

from tallystick.common.errors import OperationalError
from tallystick.node.core import recovery
from tallystick.node.core.effects import DiskBatch
from tallystick.node.maintenance import data_folder as folder
from tallystick.node.runtime.disk_writer import DiskWriter
from tallystick.node.storage import guard_file, leveldb, wal_repair
from tallystick.wallet.payment_files import journal
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.node.core import test_restart
from tests.unit.node.runtime import test_disk_writer
from tests.unit.node.storage import test_power_cuts, test_stores, test_wal_repair


@mutant(make_test_killer(test_disk_writer.test_failed_sync_is_reported_once_and_stops_writes))
def failed_sync_is_retried(patch: pytest.MonkeyPatch) -> None:
    """Retry a failed sync, which reports success although the kernel has dropped the pages (S1; ATC
    '20).
    """

    def write(self: DiskWriter, batches: Sequence[DiskBatch]) -> None:
        try:
            original(self, batches)
        except OperationalError:
            original(self, batches)

    original = DiskWriter._write_batches
    patch.setattr(DiskWriter, "_write_batches", write)


@mutant(make_test_killer(test_stores.test_database_without_current_file_is_not_recreated))
def lost_database_is_recreated(patch: pytest.MonkeyPatch) -> None:
    """Let LevelDB create an empty database if the rename of CURRENT was lost, which discards the
    whole ledger (S2; LevelDB 195).
    """
    patch.setattr(leveldb, "has_database_files", lambda _: False)


@mutant(make_test_killer(test_stores.test_flipped_log_bit_is_reported_as_damage))
def corruption_is_treated_as_torn_write(patch: pytest.MonkeyPatch) -> None:
    """Silently skip log data after a bad checksum and keep running (S3; FAST '18)."""

    def open_without_checks(path: str, **options: Any) -> Any:
        return plyvel.DB(path, **options | {"paranoid_checks": False})

    patch.setattr(leveldb, "plyvel", SimpleNamespace(DB=open_without_checks, Error=plyvel.Error))
    patch.setattr(leveldb, "drop_torn_write", lambda folder: None)


@mutant(
    *(
        make_test_killer(test_power_cuts.test_durably_written_file_survives_power_failure, name)
        for name in ("guard", "segment", "payments.journal")
    )
)
def directories_are_not_synced(patch: pytest.MonkeyPatch) -> None:
    """Sync files but not their directories, so that a power failure loses a guard file, pruned
    blocks or a payment journal (R11; etcd 6368).
    """
    for module in (guard_file, folder, journal):
        patch.setattr(module, "sync_folder", lambda _: None)


@mutant(
    make_test_killer(
        test_restart.test_node_refuses_to_start_if_double_sign_guard_is_ahead_of_database
    ),
    make_test_killer(test_restart.test_node_refuses_to_start_with_other_nodes_database),
    make_test_killer(test_restart.test_node_refuses_to_start_without_engine_record, "pbft"),
    make_test_killer(test_restart.test_node_refuses_to_start_without_engine_record, "raft"),
)
def database_is_not_checked_against_guard(patch: pytest.MonkeyPatch) -> None:
    """Start a validator with any database, even an older one, another node's, or one with a missing
    row (R12, P7).
    """
    patch.setattr(recovery, "find_guard_error", lambda *_: None)


@mutant(make_test_killer(test_wal_repair.test_zeros_in_acknowledged_write_are_reported))
def log_is_truncated_at_any_hole(patch: pytest.MonkeyPatch) -> None:
    """Treat any hole in the log as a torn final write, which discards all acknowledged writes after
    it.
    """
    patch.setattr(wal_repair, "_is_intact_record", lambda log, offset: False)


@mutant(
    make_test_killer(
        test_wal_repair.test_last_write_with_zeroed_pages_is_dropped,
        rows=4,
    )
)
def torn_write_stays_in_log(patch: pytest.MonkeyPatch) -> None:
    """Leave a torn final write in the log, so that the database does not open and the validator
    must return under its spare id.
    """
    patch.setattr(leveldb, "drop_torn_write", lambda folder: None)


DISKS = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
