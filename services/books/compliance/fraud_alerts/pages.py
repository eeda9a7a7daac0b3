"""The fraud alerts section of the compliance page, and the form that records an alert's
disposition.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import bad_field_error
from tallystick.services.books.web.formatting import Day
from tallystick.services.books.web.login import safe_redirect_path
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest, redirect
from tallystick.services.compliance.fraud_alerts.dispositions import (
    may_record_disposition,
    record_disposition,
)
from tallystick.services.compliance.fraud_alerts.queries import (
    FraudAlertQuery,
    list_alerts_reviewed_between,
    query_fraud_alerts,
)
from tallystick.services.compliance.fraud_alerts.views import FraudAlertView
from tallystick.services.database.cursor import LedgerPosition, parse_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import Viewer

OPEN_MAX: Final = 100
REVIEWED_MAX: Final = 50
FRAUD_CHOICES: Final[Mapping[str, bool]] = {"yes": True, "no": False}
"""Valid values of the form field `fraud`."""

AlertsByPayer = tuple[tuple[FraudAlertView, ...], ...]
"""Alerts grouped by payer, oldest first within each group. The payer with the highest score comes
first.
"""

PAGES: Final = PageTable()


@dataclass(frozen=True, slots=True)
class DayFraudAlerts:
    """The fraud alerts on one day's worklist."""

    open: AlertsByPayer
    """Alerts without a disposition at the end of the day, including those from earlier days."""
    earlier: LedgerPosition | None
    """Cursor for older open alerts."""
    has_more: bool
    """Whether more open alerts are known to exist."""
    reviewed: AlertsByPayer
    """Reviewed alerts that were raised on this day or reviewed on it."""
    has_more_reviewed: bool

    @property
    def count(self) -> int:
        """The number of open alerts shown."""
        return sum(map(len, self.open))


def load_day_fraud_alerts(
    snapshot: ReadSnapshot, viewer: Viewer, day: Day, before: LedgerPosition | None = None
) -> DayFraudAlerts:
    """Load the fraud alerts for a day's worklist. `before` is the cursor for the open alerts."""
    base_query = FraudAlertQuery(reviewed_before_ms=day.to_ms)
    open_page = query_fraud_alerts(
        snapshot, viewer, replace(base_query, reviewed=False, before=before, limit=OPEN_MAX)
    )
    reviewed_page = query_fraud_alerts(
        snapshot,
        viewer,
        replace(base_query, reviewed=True, from_ms=day.from_ms, limit=REVIEWED_MAX),
    )
    recently_reviewed = list_alerts_reviewed_between(
        snapshot, viewer, day.from_ms, day.to_ms, REVIEWED_MAX + 1
    )
    reviewed_alerts = {
        alert.payment.place: alert for alert in (*recently_reviewed, *reviewed_page.lines)
    }
    return DayFraudAlerts(
        open=_group_by_payer(open_page.lines),
        earlier=open_page.next,
        has_more=open_page.next is not None and open_page.searched_to is None,
        reviewed=_group_by_payer(list(reviewed_alerts.values())[:REVIEWED_MAX]),
        has_more_reviewed=len(reviewed_alerts) > REVIEWED_MAX or reviewed_page.next is not None,
    )


def can_record_disposition(page_request: PageRequest) -> bool:
    return may_record_disposition(page_request.viewer, compliance=page_request.identity.compliance)


@PAGES.add("POST /payments/{place}/verdict")
async def submit_disposition(page_request: PageRequest) -> web.StreamResponse:
    """Save the submitted fraud disposition and redirect back to the form's page."""
    position = parse_position(page_request.request.match_info["place"])
    form = await page_request.read_form()
    if form.get("fraud") not in FRAUD_CHOICES:
        raise bad_field_error("Choose whether the payment was fraud.")
    await save_user_disposition(page_request, position, is_fraud=FRAUD_CHOICES[form["fraud"]])
    return_path = safe_redirect_path(form.get("back", f"/payments/{position}"))
    return redirect(f"{return_path}#noticed")


async def save_user_disposition(
    page_request: PageRequest, position: LedgerPosition, *, is_fraud: bool
) -> None:
    """Save the signed-in user's decision on whether a payment was fraud.

    `position` is the payment's ledger position. See `record_disposition`.
    """
    await record_disposition(
        page_request.books,
        page_request.viewer,
        position,
        page_request.now_ms,
        is_fraud=is_fraud,
        compliance=page_request.identity.compliance,
    )


def _group_by_payer(alerts: Iterable[FraudAlertView]) -> AlertsByPayer:
    alerts_by_payer: dict[bytes, list[FraudAlertView]] = {}
    for alert in sorted(alerts, key=lambda alert: alert.payment.place):
        alerts_by_payer.setdefault(
            alert.payment.customer or alert.payment.payer.account, []
        ).append(alert)
    ranked = sorted(
        alerts_by_payer.values(), key=lambda group: -max(alert.score for alert in group)
    )
    return tuple(map(tuple, ranked))
