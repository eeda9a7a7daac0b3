"""Compliance page: an officer's worklist of held payments, fraud alerts and blocked payments.

Held and blocked payments are listed oldest first, each with a description of the rule's finding.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from aiohttp import web

from tallystick.services.books.cursor import Place, place_from
from tallystick.services.books.fraud_views import Notice, Scoring
from tallystick.services.books.queries import height_at, near_limits, refusals
from tallystick.services.books.queries.fraud_alerts import notices_at, scoring
from tallystick.services.books.queries.holds import decided, waiting
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import CasePage, KnownPayment, Page, Refusals, Usage
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.blocked_payments import (
    REASONS,
    Narrowed,
    narrowed_by,
    stopped_on,
)
from tallystick.services.books.web.formatting import Day
from tallystick.services.books.web.fraud_alerts import Noticed, judges, noticed_on
from tallystick.services.books.web.request_context import Visit

CASES: Final = 100
"""Page size of each list of cases."""
NEAR: Final = 10
"""Number of accounts shown in the list of accounts near their limit."""


class Cursors(NamedTuple):
    """The paging cursor of each list on the page. Field names match the query parameters."""

    before: Place | None = None
    """Cursor for fraud alerts; see `noticed_on`."""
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
    reasons: tuple[Refusals, ...]
    near: tuple[Usage, ...]
    noticed: Noticed
    notices: Mapping[Place, Notice]
    """Fraud scores of the held payments, by position."""
    scoring: Scoring | None
    """Status of the fraud service; None for a past day."""


async def worklist(visit: Visit) -> web.StreamResponse:
    """Render the compliance worklist for the selected day (today by default)."""
    day = visit.day
    texts = map(visit.field, Cursors._fields)
    cursors = Cursors(*(place_from(text) if text else None for text in texts))
    genesis = visit.pages.books.genesis
    narrowed, faults = narrowed_by(visit.request.query, genesis)
    newest, work = await visit.ask_of(day, work_of, day, visit.now_ms, cursors, narrowed)
    return visit.page(
        "compliance.html",
        newest,
        work=work,
        day=day,
        before=cursors.before,
        cursors=cursors,
        near_max=NEAR,
        judges=judges(visit),
        narrowed=narrowed,
        faults=faults,
        rules=REASONS,
        banks=genesis.participants if visit.viewer.everything else (),
    )


def work_of(
    look: Look, viewer: Viewer, day: Day, now_ms: int, cursors: Cursors, narrowed: Narrowed
) -> Worklist:
    """Load a day's worklist as of the end of that day, or as of now for today."""
    ruled = stopped_on(look, viewer, day, Narrowed())
    held = waiting(look, viewer, CASES, cursors.held_after)
    first, last = height_at(look, day.from_ms - 1) + 1, look.as_of.height
    return Worklist(
        waiting=held,
        decided=decided(look, viewer, first, last, CASES, cursors.ended_after),
        ruled=ruled,
        listed=ruled if narrowed == Narrowed() else stopped_on(look, viewer, day, narrowed),
        reasons=refusals(look, viewer, day.from_ms, day.to_ms),
        near=near_limits(look, viewer, limit=NEAR),
        noticed=noticed_on(look, viewer, day, cursors.before),
        notices=notices_at(look, viewer, (case.payment.place for case in held.cases)),
        scoring=scoring(look, viewer, now_ms) if now_ms < day.to_ms else None,
    )
