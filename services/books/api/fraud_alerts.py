"""HTTP handlers for fraud alerts and their dispositions."""

from dataclasses import asdict
from typing import Any, Final
from zoneinfo import ZoneInfo

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import PRINCIPAL, Handler
from tallystick.services.books.api.dependencies import BOOKS, ask, viewer_in
from tallystick.services.books.api.etag_responses import answer
from tallystick.services.books.api.fraud_alert_schemas import NewVerdict
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, query_of, wanted_from
from tallystick.services.books.api.request_bodies import body_of
from tallystick.services.books.api.serializers import payment_document, place_of
from tallystick.services.books.cursor import place_from
from tallystick.services.books.fraud_dispositions import give_verdict
from tallystick.services.books.fraud_views import Notice, Scoring
from tallystick.services.books.queries.fraud_alerts import (
    WantedNotices,
    notice_at,
    notices,
    scoring,
)

_QUERY: Final = frozenset({"judged", "since", "until", "before", "limit", MIN_HEIGHT})
_JUDGED: Final = {None: None, "true": True, "false": False}


async def listed(request: web.Request) -> web.Response:
    """Return one page of fraud alerts and the status of the fraud service."""
    parts, viewer = request.app[BOOKS], viewer_in(request)
    wanted, now_ms = _wanted(query_of(request, _QUERY), parts.zone), parts.now_ms()
    page, service = await ask(
        request, lambda look: (notices(look, viewer, wanted), scoring(look, viewer, now_ms))
    )
    document = {
        "notices": [_notice(each) for each in page.lines],
        "next": place_of(page.next),
        "scoring": None if service is None else _scoring(service),
    }
    return answer(request, document, page.as_of)


async def one(request: web.Request) -> web.Response:
    """Return the fraud alert for the payment at a ledger position."""
    query_of(request, frozenset({MIN_HEIGHT}))
    place, viewer = place_from(request.match_info["place"]), viewer_in(request)
    found, as_of = await ask(request, lambda look: (notice_at(look, viewer, place), look.as_of))
    return answer(request, _notice(found), as_of)


async def judge(request: web.Request) -> web.Response:
    """Record a fraud alert's disposition. It is durable before the response is sent."""
    place, parts = place_from(request.match_info["place"]), request.app[BOOKS]
    verdict = await give_verdict(
        parts.books,
        viewer_in(request),
        place,
        parts.now_ms(),
        is_fraud=(await body_of(request, NewVerdict)).is_fraud,
        compliance=Scope.COMPLIANCE in request[PRINCIPAL].scopes,
    )
    return web.json_response(asdict(verdict))


NOTICES_HANDLERS: Final[dict[str, Handler]] = {
    "notices": listed,
    "notice": one,
    "give_verdict": judge,
}


def _wanted(query: dict[str, str], zone: ZoneInfo) -> WantedNotices:
    if query.get("judged") not in _JUDGED:
        raise Refused(RejectReason.BAD_REQUEST, "judged must be true or false.")
    page = wanted_from(query, zone)
    return WantedNotices(
        from_ms=page.from_ms,
        to_ms=page.to_ms,
        judged=_JUDGED[query.get("judged")],
        before=page.before,
        limit=page.limit,
    )


def _notice(notice: Notice) -> dict[str, Any]:
    """Serialize a fraud alert with the fields of the `Notice` schema."""
    return {
        "payment": payment_document(notice.payment),
        "ended": None if notice.ended is None else payment_document(notice.ended),
        "score": notice.score,
        "is_high": notice.is_high,
        "model": notice.model.hex(),
        "reasons": notice.reasons,
        "verdict": notice.verdict,
        "bank_verdict": notice.bank_verdict,
        "earlier_verdicts": notice.earlier_verdicts,
        "earlier_bank_verdicts": notice.earlier_bank_verdicts,
    }


def _scoring(service: Scoring) -> dict[str, Any]:
    """Serialize the fraud service's status with the fields of the `Scoring` schema."""
    health = service.health
    return {
        "height": health.height,
        "model": health.model,
        "is_approved": health.is_approved,
        "is_silent": service.is_silent,
        "is_behind": service.is_behind,
        "is_score_drift": health.is_score_drift,
        "drifted": [each.feature for each in health.drifted],
    }
