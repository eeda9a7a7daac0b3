"""Finds the cases in which a payment has raised an alert, for the bank's compliance officers."""

from collections.abc import Mapping, Sequence

from sqlalchemy import select

from tallystick.services.compliance.alerts import AlertSource
from tallystick.services.compliance.cases.pending_payments import (
    find_pending_hits,
    list_payment_hits,
)
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.view_models import IndexedPayment
from tallystick.services.database.visibility import ComplianceDetail, Viewer


def find_payment_cases(
    snapshot: ReadSnapshot, viewer: Viewer, payments: Sequence[IndexedPayment], compliance: bool
) -> Mapping[LedgerPosition, Sequence[int]]:
    """Return the numbers of each payment's cases, by its position. Only an officer gets any.

    `compliance` is whether the viewer's token has that scope.
    """
    bank = viewer.staff_bank
    is_officer = viewer.can_see_compliance(ComplianceDetail.CASES, compliance=compliance)
    if bank is None or not is_officer or not payments:
        return {}
    places = {payment.place.position: payment.place for payment in payments}
    pending_places = {
        hold.digest: payment.place
        for payment in payments
        if (hold := payment.hold_outcome) and hold.ended is None
    }
    query = select(ALERTS.c.bank, ALERTS.c.position, ALERTS.c.case_number).where(
        ALERTS.c.source.in_([source.value for source in AlertSource]),
        ALERTS.c.position.in_(sorted(places)),
    )
    pairs = [
        (places[row.position], row.case_number)
        for row in snapshot.connection.execute(query)
        if row.bank == bank
    ]
    if pending_places:
        for digest in find_pending_hits(snapshot, bank, pending_places):
            hits = list_payment_hits(snapshot, viewer, digest, compliance)
            pairs += [(pending_places[digest], hit.case_number) for hit in hits]
    cases: dict[LedgerPosition, list[int]] = {}
    for place, number in sorted({pair for pair in pairs if pair[1] is not None}):
        cases.setdefault(place, []).append(number)
    return cases
