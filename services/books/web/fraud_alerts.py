"""The fraud alerts section of the compliance page, and the form that records an alert's
disposition.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from aiohttp import hdrs, web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.books.fraud_dispositions import may_record_disposition, record_disposition
from tallystick.services.books.fraud_views import FraudAlertView
from tallystick.services.books.queries.fraud_alerts import (
    FraudAlertQuery,
    alerts_reviewed_between,
    notices,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.formatting import Day
from tallystick.services.books.web.login import safe_redirect_path
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.sessions import FORM

OPEN_MAX: Final = 100
JUDGED_MAX: Final = 50
IS_FRAUD: Final[Mapping[str, bool]] = {"yes": True, "no": False}
"""Valid values of the form field `fraud`."""

Payers = tuple[tuple[FraudAlertView, ...], ...]
"""Alerts grouped by payer, oldest first within each group. The payer with the highest score comes
first.
"""


@dataclass(frozen=True, slots=True)
class DayFraudAlerts:
    """The fraud alerts on one day's worklist."""

    open: Payers
    """Alerts without a disposition at the end of the day, including those from earlier days."""
    earlier: Place | None
    """Cursor for older open alerts."""
    has_more: bool
    """Whether more open alerts are known to exist."""
    judged: Payers
    """Reviewed alerts that were raised on this day or reviewed on it."""
    has_more_judged: bool

    @property
    def count(self) -> int:
        """The number of open alerts shown."""
        return sum(map(len, self.open))


def load_day_fraud_alerts(
    look: ReadSnapshot, viewer: Viewer, day: Day, before: Place | None = None
) -> DayFraudAlerts:
    """Load the fraud alerts for a day's worklist. `before` is the cursor for the open alerts."""
    then = FraudAlertQuery(judged_before_ms=day.to_ms)
    open_ = notices(look, viewer, replace(then, judged=False, before=before, limit=OPEN_MAX))
    done = notices(look, viewer, replace(then, judged=True, from_ms=day.from_ms, limit=JUDGED_MAX))
    lately = alerts_reviewed_between(look, viewer, day.from_ms, day.to_ms, JUDGED_MAX + 1)
    judged = {each.payment.place: each for each in (*lately, *done.lines)}
    return DayFraudAlerts(
        open=_by_payer(open_.lines),
        earlier=open_.next,
        has_more=open_.next is not None and open_.searched_to is None,
        judged=_by_payer(list(judged.values())[:JUDGED_MAX]),
        has_more_judged=len(judged) > JUDGED_MAX or done.next is not None,
    )


def can_record_disposition(visit: PageRequest) -> bool:
    """Return whether the user may record fraud dispositions."""
    return may_record_disposition(visit.viewer, compliance=visit.identity.compliance)


async def judge(visit: PageRequest) -> web.StreamResponse:
    """Save the submitted fraud disposition and redirect back to the form's page."""
    place = parse_place(visit.request.match_info["place"])
    found = await visit.request.post()
    said = {name: value for name, value in found.items() if isinstance(value, str)}
    if not visit.pages.sessions.is_ours(visit.request.cookies.get(FORM, ""), said.get("mark", "")):
        raise Refused(RejectReason.FORBIDDEN, "This form did not come from this site.")
    if said.get("fraud") not in IS_FRAUD:
        raise Refused(RejectReason.BAD_FIELD, "Choose whether the payment was fraud.")
    await save_user_disposition(visit, place, is_fraud=IS_FRAUD[said["fraud"]])
    back = safe_redirect_path(said.get("back", f"/payments/{place}"))
    return web.Response(status=303, headers={hdrs.LOCATION: f"{back}#noticed"})


async def save_user_disposition(visit: PageRequest, place: Place, *, is_fraud: bool) -> None:
    """Save the signed-in user's decision on whether a payment was fraud.

    `place` is the payment's ledger position. See `record_disposition`.
    """
    books, compliance = visit.pages.books, visit.identity.compliance
    await record_disposition(
        books, visit.viewer, place, visit.now_ms, is_fraud=is_fraud, compliance=compliance
    )


def _by_payer(found: Iterable[FraudAlertView]) -> Payers:
    payers: dict[bytes, list[FraudAlertView]] = {}
    for each in sorted(found, key=lambda each: each.payment.place):
        payers.setdefault(each.payment.payer.account, []).append(each)
    ranked = sorted(payers.values(), key=lambda group: -max(each.score for each in group))
    return tuple(map(tuple, ranked))
