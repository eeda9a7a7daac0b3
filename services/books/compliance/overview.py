"""Compliance page: an officer's worklist of held payments, fraud alerts and blocked payments.

Held and blocked payments are listed oldest first, each with a description of the rule's finding.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from aiohttp import web

from tallystick.services.books.compliance.blocked_payments import (
    REASONS,
    BlockedPaymentFilters,
    fetch_blocked_payments,
    parse_blocked_filters,
)
from tallystick.services.books.compliance.fraud_alerts.pages import (
    DayFraudAlerts,
    can_record_disposition,
    load_day_fraud_alerts,
)
from tallystick.services.books.compliance.holds.reasons import load_hold_reasons
from tallystick.services.books.web.formatting import Day
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.compliance.cases.payment_cases import find_payment_cases
from tallystick.services.compliance.fraud_alerts.queries import (
    get_fraud_service_status,
    load_fraud_alerts_at,
)
from tallystick.services.compliance.fraud_alerts.views import FraudAlertView, FraudServiceStatus
from tallystick.services.compliance.holds import list_ended_holds, query_held_payments
from tallystick.services.compliance.limits.incoming_findings import (
    IncomingPage,
    list_incoming_findings,
)
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.account_lookup import find_accounts_near_limit
from tallystick.services.database.queries.bank_totals import count_rejections
from tallystick.services.database.queries.periods import find_height_at
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import (
    CasePage,
    IndexedPayment,
    Page,
    RejectionCount,
    Usage,
)
from tallystick.services.database.visibility import Viewer

CASES_PAGE_SIZE: Final = 100
NEAR_LIMIT_MAX: Final = 10
"""Number of accounts shown in the list of accounts near their limit."""
INCOMING_MAX: Final = 10
"""Number of incoming payments whose findings are shown."""

PAGES: Final = PageTable()


class Cursors(NamedTuple):
    """The paging cursor of each list on the page. Field names match the query parameters."""

    before: LedgerPosition | None = None
    """Cursor for fraud alerts; see `load_day_fraud_alerts`."""
    held_after: LedgerPosition | None = None
    ended_after: LedgerPosition | None = None


@dataclass(frozen=True, slots=True)
class Worklist:
    """Data for the compliance page, read from one database snapshot."""

    waiting: CasePage
    decided: CasePage
    """Holds that ended on this day."""
    blocked: Page[IndexedPayment]
    """The day's first page of blocked payments, ignoring the filters. The heading counts these."""
    listed: Page[IndexedPayment]
    """The blocked payments that match the filters."""
    reasons: tuple[RejectionCount, ...]
    near: tuple[Usage, ...]
    fraud_alerts: DayFraudAlerts
    notices: Mapping[LedgerPosition, FraudAlertView]
    """Fraud scores of the held payments, by position."""
    scoring: FraudServiceStatus | None
    """Status of the fraud service; None for a past day."""
    incoming: IncomingPage
    """The day's latest findings on incoming payments."""


@PAGES.add("GET /compliance")
async def show_worklist_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the compliance worklist for the selected day (today by default)."""
    day = page_request.day
    cursors = Cursors(*map(page_request.position_parameter, Cursors._fields))
    banks = await page_request.books.load_banks()
    filters, errors = parse_blocked_filters(page_request.request.query, banks)
    as_of, worklist = await page_request.run_query_for_day(
        day, load_worklist, day, page_request.now_ms, cursors, filters
    )
    held_payments = [case.payment for case in (*worklist.waiting.cases, *worklist.decided.cases)]
    compliance = page_request.identity.compliance
    return page_request.render_page(
        "compliance.html",
        as_of,
        work=worklist,
        hold_reasons=await load_hold_reasons(page_request, held_payments),
        case_numbers=await page_request.run_query(find_payment_cases, held_payments, compliance),
        day=day,
        before=cursors.before,
        cursors=cursors,
        near_max=NEAR_LIMIT_MAX,
        judges=can_record_disposition(page_request),
        narrowed=filters,
        faults=errors,
        rules=REASONS,
        banks=tuple(banks) if page_request.viewer.everything else (),
    )


def load_worklist(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    day: Day,
    now_ms: int,
    cursors: Cursors,
    filters: BlockedPaymentFilters,
) -> Worklist:
    """Load a day's worklist as of the end of that day, or as of now for today."""
    blocked_page = fetch_blocked_payments(snapshot, viewer, day, BlockedPaymentFilters())
    held_page = query_held_payments(snapshot, viewer, CASES_PAGE_SIZE, cursors.held_after)
    first_height = find_height_at(snapshot, day.from_ms - 1) + 1
    last_height = snapshot.as_of.height
    ended_page = list_ended_holds(
        snapshot, viewer, first_height, last_height, CASES_PAGE_SIZE, cursors.ended_after
    )
    filtered_page = blocked_page
    if filters != BlockedPaymentFilters():
        filtered_page = fetch_blocked_payments(snapshot, viewer, day, filters)
    return Worklist(
        waiting=held_page,
        decided=ended_page,
        blocked=blocked_page,
        listed=filtered_page,
        reasons=count_rejections(snapshot, viewer, day.from_ms, day.to_ms),
        near=find_accounts_near_limit(snapshot, viewer, limit=NEAR_LIMIT_MAX),
        fraud_alerts=load_day_fraud_alerts(snapshot, viewer, day, cursors.before),
        notices=load_fraud_alerts_at(
            snapshot, viewer, (case.payment.place for case in held_page.cases)
        ),
        scoring=get_fraud_service_status(snapshot, viewer, now_ms) if now_ms < day.to_ms else None,
        incoming=list_incoming_findings(
            snapshot, viewer, ControlQuery(limit=INCOMING_MAX), first_height
        ),
    )
