"""The access log page, which lists and verifies the log of the user's institution."""

from collections.abc import Mapping
from typing import Final

from aiohttp import web

from tallystick.services.books.api.case_filters import access_query
from tallystick.services.books.api.table_export import EXPORTS
from tallystick.services.books.queries.access_log import access_entries, log_of, verify_log
from tallystick.services.books.store.access_log import AccessAction
from tallystick.services.books.web.cases import filled_fields, selected_days
from tallystick.services.books.web.request_context import PageRequest

ACTION_NAMES: Final[Mapping[str, str]] = {
    AccessAction.SIGN_IN: "Sign-in",
    AccessAction.VIEW: "View",
    AccessAction.EXPORT: "Export",
    AccessAction.CHANGE: "Change",
    AccessAction.DECISION: "Decision",
    AccessAction.ERASURE: "Erasure",
}


async def listed(visit: PageRequest) -> web.StreamResponse:
    """Render one page of the log. With the parameter `verify`, also verify the whole log."""
    institution = log_of(visit.viewer, compliance=visit.identity.compliance)
    books, fields = visit.pages.books, filled_fields(visit, "user", "action", "from", "to")
    wanted = access_query(fields | filled_fields(visit, "cursor"), selected_days(visit))
    await visit.pages.recorder.view(visit.viewer, "/access-log", "", visit.now_ms)
    page = await books.database.read(access_entries, books.keys, institution, wanted)
    verification = None
    if visit.field("verify"):
        with visit.request.app[EXPORTS].of(visit.viewer.name, 1):
            head = visit.field("head")
            verification = await books.database.read(verify_log, books.keys, institution, head)
    return visit.page(
        "access_log.html",
        page=page,
        wanted=wanted,
        fields=fields,
        actions=ACTION_NAMES,
        verification=verification,
        earlier_head=visit.field("head"),
    )
