"""Finds the figures behind a hold. The ledger knows only that a rule of the bank has matched."""

from collections.abc import Sequence

from sqlalchemy import select

from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.compliance.alerts import AlertSide, AlertSource, decrypt_alert_details
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.view_models import IndexedPayment
from tallystick.services.database.visibility import ComplianceDetail, Viewer


async def load_hold_reasons(
    page_request: PageRequest, payments: Sequence[IndexedPayment]
) -> dict[LedgerPosition, list[str]]:
    """Return the limits and rules that each held payment has matched, with the observed values.

    They come from alerts, so only a compliance officer of the payer's bank gets any.
    """
    positions = [payment.place.position for payment in payments if payment.hold_outcome]
    is_officer = page_request.viewer.can_see_compliance(
        ComplianceDetail.CASES, compliance=page_request.identity.compliance
    )
    if not (positions and is_officer):
        return {}
    return await page_request.run_query(_read_reasons, positions)


def _read_reasons(
    snapshot: ReadSnapshot, viewer: Viewer, positions: Sequence[int]
) -> dict[LedgerPosition, list[str]]:
    query = select(ALERTS).where(
        ALERTS.c.source == AlertSource.RULE.value, ALERTS.c.position.in_(positions)
    )
    rows = [
        row
        for row in snapshot.connection.execute(query)
        if row.bank == viewer.staff_bank and row.side == AlertSide.OUTGOING
    ]
    rows.sort(key=lambda row: row.number)
    reasons: dict[LedgerPosition, list[str]] = {}
    for row, details in zip(rows, decrypt_alert_details(snapshot.vault, rows), strict=True):
        if details is not None:
            text = ". ".join((row.title, *details.reasons))
            reasons.setdefault(decode_position(row.position), []).append(f"{text}.")
    return reasons
