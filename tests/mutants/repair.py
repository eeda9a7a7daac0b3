"""Mutants for snapshots and ledger repair, which serve uncertified state or forget a vote."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.messages import CatchUpMessage
from tallystick.node.core.sync.snapshot_server import SnapshotServer
from tallystick.node.maintenance.repair import procedure
from tallystick.node.maintenance.repair.safety_state import Commitments, recover_commitments
from tests.mutants.joining import fail_on_join_error
from tests.mutants.planted import MUTANTS, mutant
from tests.sim import test_maintenance
from tests.unit.node.maintenance.join import test_procedure
from tests.unit.node.maintenance.repair import test_repair
from tests.unit.node.maintenance.sample_ledgers import build_populated_cluster, read_stored_rows


@mutant(fail_on_join_error(test_procedure.test_snapshot_excludes_non_final_blocks))
def snapshot_ahead_of_the_log(patch: pytest.MonkeyPatch) -> None:
    """Serve executed state, including blocks that may never become final, under the last
    certificate.
    """
    original = SnapshotServer._open_snapshot

    def begin(self: SnapshotServer, peer: NodeId, ledger: Ledger, now_ms: int) -> CatchUpMessage:
        first_message = original(self, peer, ledger, now_ms)
        if peer in self._open_snapshots:
            rows = dict(self._open_snapshots[peer].rows)
            for layer in ledger.layers.values():
                rows.update(layer.rows)
            self._open_snapshots[peer].rows = iter(rows.items())
        return first_message

    patch.setattr(SnapshotServer, "_open_snapshot", begin)


def check_repair_keeps_commitments() -> None:
    replicas = build_populated_cluster()
    with TemporaryDirectory() as folder:
        test_repair.test_repair_preserves_consensus_records(
            replicas, read_stored_rows(replicas), Path(folder)
        )


def drop_row_during_repair(patch: pytest.MonkeyPatch, key: bytes) -> None:
    def recover_without_row(*args: Any) -> Commitments:
        commitments = recover_commitments(*args)
        return Commitments(
            {row_key: row for row_key, row in commitments.rows.items() if row_key != key}
        )

    patch.setattr(procedure, "recover_commitments", recover_without_row)


def check_disk_repair_under_chaos() -> None:
    test_maintenance.test_corrupt_disk_is_repaired_from_peers("pbft")


@mutant(check_disk_repair_under_chaos, check_repair_keeps_commitments)
def repair_forgets_what_the_key_has_signed(patch: pytest.MonkeyPatch) -> None:
    """Drop the guard record during a repair, so that the validator may prepare a conflicting
    block.
    """
    drop_row_during_repair(patch, schema.GUARD)


@mutant(check_repair_keeps_commitments)
def repair_forgets_what_the_engine_has_promised(patch: pytest.MonkeyPatch) -> None:
    """Drop the consensus record during a repair, so that a certificate that only this validator
    holds is missing from the next view change.
    """
    drop_row_during_repair(patch, schema.ENGINE)


REPAIR = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
