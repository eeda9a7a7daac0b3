"""Serves what waits for a person, and what has been decided: the list that officers work on, and programs beside them."""

from aiohttp import web

from tallystick.network.wire.faults import Refused
from tallystick.network.wire.reasons import RejectReason
from tallystick.node.books import views
from tallystick.node.books.api import documents
from tallystick.node.books.api.answering import answer
from tallystick.node.books.api.parameters import MIN_HEIGHT, moment_from, number_from, query_of
from tallystick.node.books.api.parts import BOOKS, ask, viewer_in
from tallystick.node.books.asking import height_at
from tallystick.node.books.asking.waiting import CASES_MAX, case_of, decided, waiting
from tallystick.node.books.places import place_from
from tallystick.node.books.seeing import Viewer
from tallystick.node.books.snapshot import Look

_PERIOD = frozenset({"since", "until"})


async def cases(request: web.Request) -> web.Response:
    """Route `waiting`: what waits now; with `since`, what ended from then on, to `until` or now; with `digest`, the one payment."""
    query = query_of(request, _PERIOD | {MIN_HEIGHT, "digest", "after", "limit"})
    zone = request.app[BOOKS].zone
    if "until" in query and "since" not in query:
        raise Refused(RejectReason.BAD_REQUEST, "Say since when, too.")
    if "digest" in query and "since" in query:
        raise Refused(RejectReason.BAD_REQUEST, "Name a payment or a period, not both.")
    digest = _digest_from(query["digest"]) if "digest" in query else None
    after = place_from(query["after"]) if "after" in query else None
    limit = number_from(query["limit"], "limit") if "limit" in query else CASES_MAX

    def found(look: Look, viewer: Viewer) -> tuple[views.CasePage, views.AsOf]:
        if digest is not None:
            return views.CasePage((case_of(look, viewer, digest),), 1, None), look.as_of
        if "since" not in query:
            return waiting(look, viewer, limit, after), look.as_of
        first = height_at(look, moment_from(query["since"], "since", zone) - 1) + 1
        last = look.as_of.height
        if "until" in query:
            last = height_at(look, moment_from(query["until"], "until", zone) - 1)
        return decided(look, viewer, first, last, limit, after), look.as_of

    page, as_of = await ask(request, found, viewer_in(request))
    document = {
        "cases": [documents.case_document(each) for each in page.cases],
        "total": page.total,
        "next": None if page.next is None else str(page.next),
    }
    return answer(request, document, as_of)


def _digest_from(text: str) -> bytes:
    try:
        digest = bytes.fromhex(text)
    except ValueError:
        digest = b""
    if len(digest) != 32:
        raise Refused(RejectReason.BAD_REQUEST, "A payment's digest has 64 hex digits.")
    return digest
