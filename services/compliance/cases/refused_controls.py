"""Counts the sanctions blocks and freezes that the ledger has refused, for example at a cap."""

from typing import NamedTuple

from sqlalchemy import ColumnElement, exists, func, select

from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.screening import HITS, STOPPED


class RefusedControls(NamedTuple):
    """The refusals that are neither made up for nor waived by officers."""

    blocks: int
    freezes: int

    @property
    def total(self) -> int:
        return self.blocks + self.freezes


def count_refused_controls(snapshot: ReadSnapshot, bank: int) -> RefusedControls:
    """Count a bank's outstanding refusals."""
    blocks = select(func.count()).select_from(STOPPED).where(*_block_conditions(snapshot, bank))
    freezes = select(func.count()).select_from(HITS).where(*_freeze_conditions(bank))
    scalars = snapshot.connection.scalars
    return RefusedControls(scalars(blocks).one(), scalars(freezes).one())


def _block_conditions(snapshot: ReadSnapshot, bank: int) -> tuple[ColumnElement[bool], ...]:
    stopped, waits = STOPPED.c, snapshot.tables.waits.c
    restrictions = snapshot.tables.controls.restrictions.c
    # The ledger itself blocks an outgoing payment's amount. If it did not, no step is due.
    is_left_unblocked = (stopped.state == "stopped") & stopped.due_ms.is_(None)
    was_blocked = exists().where(
        restrictions.bank + 0 == bank,  # The index of references is more selective.
        restrictions.subject == stopped.account,
        restrictions.reference == stopped.digest,
        restrictions.asset == stopped.asset,
        restrictions.amount_minor >= stopped.amount_minor,
    )
    return (
        stopped.bank == bank,
        stopped.state.in_(("stopped", "held")),
        ~stopped.is_waived,
        (stopped.refusal != "") | is_left_unblocked,
        ~exists().where(waits.digest == stopped.digest, waits.ended.is_(None)),
        ~was_blocked,
    )


def _freeze_conditions(bank: int) -> tuple[ColumnElement[bool], ...]:
    # `+ 0` keeps the database from walking all of the bank's hits.
    return HITS.c.bank + 0 == bank, HITS.c.freeze_state == "due", HITS.c.freeze_refusal.is_not(None)
