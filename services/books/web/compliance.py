"""Compliance page: an officer's worklist of held payments, fraud alerts and blocked payments.

Held and blocked payments are listed oldest first, each with a description of the rule's finding.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from aiohttp import web

from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.books.fraud_views import FraudAlertView, FraudServiceStatus
from tallystick.services.books.queries import height_at, near_limits, rejection_counts
from tallystick.services.books.queries.fraud_alerts import fraud_alerts_at, scoring
from tallystick.services.books.queries.holds import decided, waiting
from tallystick.services.books.queries.incoming_findings import IncomingPage, incoming_findings
from tallystick.services.books.queries.versions import ControlQuery
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import (
    CasePage,
    KnownPayment,
    Page,
    RejectionCount,
    Usage,
)
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.blocked_payments import (
    REASONS,
    BlockedPaymentFilters,
    blocked_payments_on,
    parse_blocked_filters,
)
from tallystick.services.books.web.formatting import Day
from tallystick.services.books.web.fraud_alerts import (
    DayFraudAlerts,
    can_record_disposition,
    load_day_fraud_alerts,
)
from tallystick.services.books.web.request_context import PageRequest

CASES: Final = 100
"""Page size of each list of cases."""
NEAR: Final = 10
"""Number of accounts shown in the list of accounts near their limit."""
INCOMING: Final = 10
"""Number of incoming payments whose findings are shown."""


class Cursors(NamedTuple):
    """The paging cursor of each list on the page. Field names match the query parameters."""

    before: Place | None = None
    """Cursor for fraud alerts; see `load_day_fraud_alerts`."""
    held_after: Place | None = None
    ended_after: Place | None = None


@dataclass(frozen=True, slots=True)
class Worklist:
    """Data for the compliance page, read from one database snapshot."""

    waiting: CasePage
    decided: CasePage
    """Holds that ended on this day."""
    ruled: Page[KnownPayment]
    """The day's first page of blocked payments, ignoring the filters. The heading counts these."""
    listed: Page[KnownPayment]
    """The blocked payments that match the filters."""
    reasons: tuple[RejectionCount, ...]
    near: tuple[Usage, ...]
    noticed: DayFraudAlerts
    notices: Mapping[Place, FraudAlertView]
    """Fraud scores of the held payments, by position."""
    scoring: FraudServiceStatus | None
    """Status of the fraud service; None for a past day."""
    incoming: IncomingPage
    """The day's latest findings on incoming payments."""


async def worklist(visit: PageRequest) -> web.StreamResponse:
    """Render the compliance worklist for the selected day (today by default)."""
    day = visit.day
    texts = map(visit.field, Cursors._fields)
    cursors = Cursors(*(parse_place(text) if text else None for text in texts))
    genesis = visit.pages.books.genesis
    narrowed, faults = parse_blocked_filters(visit.request.query, genesis)
    newest, work = await visit.ask_of(day, load_worklist, day, visit.now_ms, cursors, narrowed)
    return visit.page(
        "compliance.html",
        newest,
        work=work,
        day=day,
        before=cursors.before,
        cursors=cursors,
        near_max=NEAR,
        judges=can_record_disposition(visit),
        narrowed=narrowed,
        faults=faults,
        rules=REASONS,
        banks=genesis.participants if visit.viewer.everything else (),
    )


def load_worklist(
    look: ReadSnapshot,
    viewer: Viewer,
    day: Day,
    now_ms: int,
    cursors: Cursors,
    narrowed: BlockedPaymentFilters,
) -> Worklist:
    """Load a day's worklist as of the end of that day, or as of now for today."""
    ruled = blocked_payments_on(look, viewer, day, BlockedPaymentFilters())
    held = waiting(look, viewer, CASES, cursors.held_after)
    first, last = height_at(look, day.from_ms - 1) + 1, look.as_of.height
    return Worklist(
        waiting=held,
        decided=decided(look, viewer, first, last, CASES, cursors.ended_after),
        ruled=ruled,
        listed=ruled
        if narrowed == BlockedPaymentFilters()
        else blocked_payments_on(look, viewer, day, narrowed),
        reasons=rejection_counts(look, viewer, day.from_ms, day.to_ms),
        near=near_limits(look, viewer, limit=NEAR),
        noticed=load_day_fraud_alerts(look, viewer, day, cursors.before),
        notices=fraud_alerts_at(look, viewer, (case.payment.place for case in held.cases)),
        scoring=scoring(look, viewer, now_ms) if now_ms < day.to_ms else None,
        incoming=incoming_findings(look, viewer, ControlQuery(limit=INCOMING), first),
    )
