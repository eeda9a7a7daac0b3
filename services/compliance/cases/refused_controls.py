"""Finds the sanctions blocks and freezes that the ledger has refused, for example at a cap."""

from collections.abc import Collection
from typing import Final, NamedTuple

from sqlalchemy import ColumnElement, Connection, func, select

from tallystick.services.compliance.alerts import AlertSource
from tallystick.services.compliance.screening.hits import has_bank
from tallystick.services.compliance.stops.decisions import Phase
from tallystick.services.compliance.stops.views import REFUSED_PHASES, count_by_phase
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.screening import HITS, STOPPED

_IS_FREEZE_REFUSED: Final = (HITS.c.freeze_state == "due") & HITS.c.freeze_refusal.is_not(None)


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
    is_refused = has_bank(bank), _IS_FREEZE_REFUSED
    freezes = snapshot.connection.scalars(select(func.count()).where(*is_refused)).one()
    blocks = sum(counts[phase] for phase in REFUSED_PHASES)
    return RefusedControls(blocks, freezes, counts[Phase.CONFLICT])


def list_refusal_cases(connection: Connection, bank: int) -> list[int]:
    """Return the numbers of the cases with a refused block or freeze.

    This needs no key, so a freeze counts for every sanctions case about its hit's person.
    """
    people = select(HITS.c.person).where(has_bank(bank), _IS_FREEZE_REFUSED)
    has_freeze = (ALERTS.c.source == AlertSource.SANCTIONS.value) & ALERTS.c.person.in_(people)
    return _list_cases(connection, bank, _has_payment_in(bank, REFUSED_PHASES) | has_freeze)


def list_conflict_cases(connection: Connection, bank: int) -> list[int]:
    """Return the numbers of the cases with a stopped payment whose money may have left twice."""
    return _list_cases(connection, bank, _has_payment_in(bank, [Phase.CONFLICT]))


def _has_payment_in(bank: int, phases: Collection[Phase]) -> ColumnElement[bool]:
    digests = select(STOPPED.c.digest).where(STOPPED.c.last_phase.in_(list(map(str, phases))))
    return ALERTS.c.digest.in_(digests.filter_by(bank=bank))


def _list_cases(connection: Connection, bank: int, has_alert: ColumnElement[bool]) -> list[int]:
    number = ALERTS.c.case_number
    query = select(number).where(ALERTS.c.bank == bank, number.is_not(None), has_alert)
    return list(connection.scalars(query.distinct().order_by(number)))
