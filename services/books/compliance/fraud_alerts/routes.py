"""Routes and handlers for fraud alerts and their dispositions. Customer tokens cannot
access these routes.
"""

from dataclasses import asdict
from typing import Final

from aiohttp import web
from pydantic import StrictBool

from tallystick.network.wire.errors import bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.json_body import parse_json_body
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.server.http.schemas import Model
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, read_as_viewer, run_query
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, parse_search_query
from tallystick.services.books.api.route_table import QUERY, BooksRouteTable
from tallystick.services.books.api.route_terms import (
    INSTITUTIONS,
    LIMIT_PARAM,
    OFFICERS,
    TIME_RANGE_PARAMS,
)
from tallystick.services.books.api.serializers import build_document
from tallystick.services.books.compliance.fraud_alerts import documents
from tallystick.services.compliance.fraud_alerts import views as fraud_views
from tallystick.services.compliance.fraud_alerts.dispositions import record_disposition
from tallystick.services.compliance.fraud_alerts.queries import (
    FraudAlertQuery,
    get_fraud_service_status,
    query_fraud_alerts,
    require_fraud_alert,
)
from tallystick.services.database.cursor import parse_position
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.gaps import require_complete_page
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import Viewer


class NewVerdict(Model):
    is_fraud: StrictBool


_LIST_REFUSALS: Final = (RejectReason.BAD_REQUEST, RejectReason.NOT_READY)
_MIN_HEIGHT_PARAM: Final = {
    MIN_HEIGHT: "Respond with 503 unless this block has been indexed. Its fraud scores may arrive later."
}

ROUTES: Final = BooksRouteTable(has_etags=True, refusals=(*_LIST_REFUSALS, RejectReason.NOT_FOUND))


_JUDGED_VALUES: Final = {None: None, "true": True, "false": False}


@ROUTES.add(
    "notices",
    "GET /v1/notices",
    INSTITUTIONS,
    query={
        "judged": "false: only alerts without a disposition from your organization. true: only "
        "alerts with one.",
        **TIME_RANGE_PARAMS,
        "before": "Cursor: the value of `next` on the previous page.",
        **LIMIT_PARAM,
        **_MIN_HEIGHT_PARAM,
    },
    refusals=_LIST_REFUSALS,
    logs_access=True,
)
async def list_fraud_alerts(request: web.Request) -> documents.PageOfNotices:
    """List payments with a high fraud score, with the reasons, newest first. A bank sees payments
    from its own accounts; a regulator sees all.
    """
    deps = request.app[BOOKS]
    query, now_ms = request[QUERY], deps.now_ms()
    search_query = parse_search_query(query, deps.zone)
    alert_query = _build_alert_query(search_query, query.get("judged"))

    def read_page(snapshot: ReadSnapshot, viewer: Viewer) -> documents.PageOfNotices:
        page = query_fraud_alerts(snapshot, viewer, alert_query)
        require_complete_page(snapshot, viewer, search_query, page.next)
        status = get_fraud_service_status(snapshot, viewer, now_ms)
        scoring = None if status is None else _serialize_status(status)
        return build_document(documents.PageOfNotices, page, notices=page.lines, scoring=scoring)

    return await run_query(request, read_page, get_viewer(request))


@ROUTES.add(
    "notice", "GET /v1/notices/{place}", INSTITUTIONS, query=_MIN_HEIGHT_PARAM, logs_access=True
)
async def get_fraud_alert(request: web.Request) -> documents.OneNotice:
    """Get the fraud alert for the payment at a ledger position. A payment that is held for review
    has a fraud alert even if its score is low.
    """
    position = parse_position(request.match_info["place"])
    alert, as_of = await read_as_viewer(request, require_fraud_alert, position)
    return build_document(documents.OneNotice, alert, as_of=as_of)


@ROUTES.add(
    "give_verdict",
    "PUT /v1/notices/{place}/verdict",
    OFFICERS,
    response=fraud_views.Verdict,
    request=NewVerdict,
)
async def put_disposition(request: web.Request) -> web.Response:
    """Record whether a flagged payment was fraud. Any previous decision stays in the fraud alert's
    history. The token must also have the `read:own` or `read:all` scope.

    The disposition is durable before the response is sent.
    """
    position = parse_position(request.match_info["place"])
    parts = request.app[BOOKS]
    disposition = await record_disposition(
        parts.books,
        get_viewer(request),
        position,
        parts.now_ms(),
        is_fraud=(await parse_json_body(request, NewVerdict)).is_fraud,
        compliance=Scope.COMPLIANCE in request[PRINCIPAL].scopes,
    )
    return web.json_response(asdict(disposition))


def _build_alert_query(search_query: PaymentQuery, judged: str | None) -> FraudAlertQuery:
    if judged not in _JUDGED_VALUES:
        raise bad_request_error("The parameter `judged` must be true or false.")
    return FraudAlertQuery(
        from_ms=search_query.from_ms,
        to_ms=search_query.to_ms,
        reviewed=_JUDGED_VALUES[judged],
        before=search_query.before,
        limit=search_query.limit,
    )


def _serialize_status(status: fraud_views.FraudServiceStatus) -> documents.Scoring:
    return build_document(
        documents.Scoring,
        status.health,
        is_silent=status.is_silent,
        is_behind=status.is_behind,
        drifted=[drift.feature for drift in status.health.drifted],
    )
