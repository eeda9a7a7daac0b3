"""HTTP handler that lists the payments that are or were held for manual review, for reviewers and
their tools.
"""

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books import view_models
from tallystick.services.books.api import serializers
from tallystick.services.books.api.dependencies import BOOKS, ask, viewer_in
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    number_from,
    parse_time_parameter,
    query_of,
)
from tallystick.services.books.cursor import parse_place
from tallystick.services.books.queries import height_at
from tallystick.services.books.queries.holds import CASES_MAX, case_of, decided, waiting
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer

_PERIOD = frozenset({"since", "until"})


async def cases(request: web.Request) -> web.Response:
    """Return the payments that are currently held for manual review.

    With the `since` and `until` parameters, return the holds that ended in that period instead.
    With `digest`, return only the payment with that transaction digest.
    """
    query = query_of(request, _PERIOD | {MIN_HEIGHT, "digest", "after", "limit"})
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
    digest = _digest_from(query["digest"]) if "digest" in query else None
    after = parse_place(query["after"]) if "after" in query else None
    limit = number_from(query["limit"], "limit") if "limit" in query else CASES_MAX

    def found(look: ReadSnapshot, viewer: Viewer) -> tuple[view_models.CasePage, view_models.AsOf]:
        if digest is not None:
            return view_models.CasePage((case_of(look, viewer, digest),), 1, None), look.as_of
        if "since" not in query:
            return waiting(look, viewer, limit, after), look.as_of
        first = height_at(look, parse_time_parameter(query["since"], "since", zone) - 1) + 1
        last = look.as_of.height
        if "until" in query:
            last = height_at(look, parse_time_parameter(query["until"], "until", zone) - 1)
        return decided(look, viewer, first, last, limit, after), look.as_of

    page, as_of = await ask(request, found, viewer_in(request))
    document = {
        "cases": [serializers.case_document(each) for each in page.cases],
        "total": page.total,
        "next": None if page.next is None else str(page.next),
    }
    return etag_response(request, document, as_of)


def _digest_from(text: str) -> bytes:
    try:
        digest = bytes.fromhex(text)
    except ValueError:
        digest = b""
    if len(digest) != 32:
        raise Refused(RejectReason.BAD_REQUEST, "digest must be 64 hex digits.")
    return digest
