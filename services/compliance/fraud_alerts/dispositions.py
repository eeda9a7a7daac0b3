"""Authorizes and records dispositions of fraud alerts, for both the API and the web pages."""

import asyncio

from sqlalchemy import Connection

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.fraud_alerts.queries import require_fraud_alert
from tallystick.services.compliance.fraud_alerts.views import Verdict
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.access_log import (
    Access,
    AccessAction,
    append_access_log_entry,
)
from tallystick.services.database.store.fraud_dispositions import (
    DispositionRecord,
    store_disposition,
    viewer_institution,
)
from tallystick.services.database.visibility import Viewer, get_user_name
from tallystick.services.personal_data.authors import pseudonymize_subject


def may_record_disposition(viewer: Viewer, *, compliance: bool) -> bool:
    """Return whether the caller may record fraud dispositions for a bank or for the supervisor.

    `compliance` is whether their token has that scope. No read scope implies it, because models are
    trained on dispositions.
    """
    return compliance and viewer_institution(viewer) is not None


async def record_disposition(
    books: Books,
    viewer: Viewer,
    position: LedgerPosition,
    now_ms: int,
    *,
    is_fraud: bool,
    compliance: bool,
) -> Verdict:
    """Record and return a disposition on behalf of the viewer's institution.

    Raises `Refused(FORBIDDEN)` if the viewer lacks permission, and `Refused(NOT_FOUND)` if the
    payment has no fraud alert that they may see.
    """
    institution = viewer_institution(viewer)
    if institution is None or not may_record_disposition(viewer, compliance=compliance):
        raise Refused(
            RejectReason.FORBIDDEN,
            "Recording a verdict on a fraud alert requires the scope compliance, together "
            "with read:own or read:all.",
        )
    alert = await books.run_query(require_fraud_alert, viewer, position)
    author = get_user_name(viewer)
    disposition = DispositionRecord(alert.payment.place.position, institution, is_fraud)
    author_pseudonym = await asyncio.to_thread(pseudonymize_subject, books.keys, author)
    subject = f"payment {alert.payment.place}: {'fraud' if is_fraud else 'not fraud'}"

    def store(connection: Connection) -> None:
        store_disposition(connection, disposition, author_pseudonym, now_ms)
        append_access_log_entry(
            connection,
            Access(institution, now_ms, author_pseudonym, AccessAction.DECISION, subject),
        )

    await books.database.write_durably(store)
    return Verdict(is_fraud, author, now_ms)
