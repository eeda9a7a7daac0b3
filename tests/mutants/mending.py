"""Mutants for snapshots and ledger repair, which serve uncertified state or forget a vote."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.messages import CatchUpMessage
from tallystick.node.core.sync.snapshot_server import Snapshots
from tallystick.node.maintenance.repair import procedure
from tallystick.node.maintenance.repair.safety_state import Commitments, recover_commitments
from tests.mutants.joining import found
from tests.mutants.planted import MUTANTS, mutant
from tests.sim import test_upkeep
from tests.unit.node.maintenance.join import test_procedure
from tests.unit.node.maintenance.repair import test_repair
from tests.unit.node.maintenance.stage import grown, stored


@mutant(found(test_procedure.test_what_was_executed_and_is_not_final_is_in_no_snapshot))
def snapshot_ahead_of_the_log(patch: pytest.MonkeyPatch) -> None:
    """Serve executed state, including blocks that may never become final, under the last
    certificate.
    """
    honest = Snapshots._begin

    def begin(self: Snapshots, peer: NodeId, ledger: Ledger, now_ms: int) -> CatchUpMessage:
        first = honest(self, peer, ledger, now_ms)
        if peer in self._states:
            rows = dict(self._states[peer].rows)
            for layer in ledger.layers.values():
                rows.update(layer.rows)
            self._states[peer].rows = iter(rows.items())
        return first

    patch.setattr(Snapshots, "_begin", begin)


def promises_come_along() -> None:
    lab = grown()
    with TemporaryDirectory() as folder:
        test_repair.test_promises_come_along_as_they_are(lab, stored(lab), Path(folder))


def repair_forgets(patch: pytest.MonkeyPatch, key: bytes) -> None:
    def forgetful(*given: Any) -> Commitments:
        kept = recover_commitments(*given)
        return Commitments({each: row for each, row in kept.rows.items() if each != key})

    patch.setattr(procedure, "recover_commitments", forgetful)


def a_disk_is_mended_in_chaos() -> None:
    test_upkeep.test_a_damaged_disk_is_mended_from_the_others_and_its_node_votes_on("pbft")


@mutant(a_disk_is_mended_in_chaos, promises_come_along)
def repair_forgets_what_the_key_has_signed(patch: pytest.MonkeyPatch) -> None:
    """Drop the guard record during a repair, so that the validator may prepare a conflicting
    block.
    """
    repair_forgets(patch, schema.GUARD)


@mutant(promises_come_along)
def repair_forgets_what_the_engine_has_promised(patch: pytest.MonkeyPatch) -> None:
    """Drop the consensus record during a repair, so that a certificate that only this validator
    holds is missing from the next view change.
    """
    repair_forgets(patch, schema.ENGINE)


MENDING = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
