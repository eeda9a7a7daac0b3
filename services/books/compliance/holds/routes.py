"""HTTP handler that lists the payments that are or were held for manual review, for reviewers and
their tools.
"""

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.api import documents, serializers
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, run_query
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    parse_int_param,
    parse_time_parameter,
    read_query_params,
)
from tallystick.services.books.compliance.holds.queries import (
    CASES_MAX,
    list_ended_holds,
    query_held_payments,
    require_held_payment,
)
from tallystick.services.books.database import view_models
from tallystick.services.books.database.cursor import parse_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.queries import find_height_at

_PERIOD_PARAMS = frozenset({"since", "until"})


async def list_held_payments(request: web.Request) -> web.Response:
    """Return the payments that are currently held for manual review.

    With the `since` and `until` parameters, return the holds that ended in that period instead.
    With `digest`, return only the payment with that transaction digest.
    """
    query = read_query_params(request, _PERIOD_PARAMS | {MIN_HEIGHT, "digest", "after", "limit"})
    zone = request.app[BOOKS].zone
    if "until" in query and "since" not in query:
        raise Refused(
            RejectReason.BAD_REQUEST,
            "The parameter `until` can only be used together with `since`.",
        )
    if "digest" in query and "since" in query:
        raise Refused(
            RejectReason.BAD_REQUEST,
            "Specify either `digest` (one held payment) or `since` (a period), not both.",
        )
    digest = _parse_digest(query["digest"]) if "digest" in query else None
    after = parse_position(query["after"]) if "after" in query else None
    limit = parse_int_param(query["limit"], "limit") if "limit" in query else CASES_MAX

    def read_page(
        snapshot: ReadSnapshot, viewer: Viewer
    ) -> tuple[view_models.CasePage, view_models.AsOf]:
        if digest is not None:
            case = require_held_payment(snapshot, viewer, digest)
            return view_models.CasePage((case,), total=1, next=None), snapshot.as_of
        if "since" not in query:
            return query_held_payments(snapshot, viewer, limit, after), snapshot.as_of
        since_ms = parse_time_parameter(query["since"], "since", zone)
        first_height = find_height_at(snapshot, since_ms - 1) + 1
        last_height = snapshot.as_of.height
        if "until" in query:
            until_ms = parse_time_parameter(query["until"], "until", zone)
            last_height = find_height_at(snapshot, until_ms - 1)
        ended_holds = list_ended_holds(snapshot, viewer, first_height, last_height, limit, after)
        return ended_holds, snapshot.as_of

    page, as_of = await run_query(request, read_page, get_viewer(request))
    document = documents.Cases(
        cases=list(map(serializers.serialize_held_payment, page.cases)),
        total=page.total,
        next=serializers.format_position(page.next),
        as_of=as_of,
    )
    return etag_response(request, document, as_of)


def _parse_digest(text: str) -> bytes:
    try:
        digest = bytes.fromhex(text)
    except ValueError:
        digest = b""
    if len(digest) != 32:
        raise Refused(RejectReason.BAD_REQUEST, "digest must be 64 hex digits.")
    return digest
