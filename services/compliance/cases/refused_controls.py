"""Counts the sanctions blocks and freezes that the ledger has refused, for example at a cap."""

from typing import NamedTuple

from sqlalchemy import func, select

from tallystick.services.compliance.screening.hits import has_bank
from tallystick.services.compliance.stops.decisions import Phase
from tallystick.services.compliance.stops.views import REFUSED_PHASES, count_by_phase
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.screening import HITS


class RefusedControls(NamedTuple):
    """The refusals that are neither made up for nor waived by officers."""

    blocks: int
    freezes: int
    conflicts: int
    """The stopped payments whose money may have left twice. They are not part of `total`."""

    @property
    def total(self) -> int:
        return self.blocks + self.freezes


def count_refused_controls(snapshot: ReadSnapshot, bank: int) -> RefusedControls:
    """Count a bank's outstanding refusals."""
    counts = count_by_phase(snapshot.connection, bank)
    is_refused = has_bank(bank), HITS.c.freeze_state == "due", HITS.c.freeze_refusal.is_not(None)
    freezes = snapshot.connection.scalars(select(func.count()).where(*is_refused)).one()
    blocks = sum(counts[phase] for phase in REFUSED_PHASES)
    return RefusedControls(blocks, freezes, counts[Phase.CONFLICT])
