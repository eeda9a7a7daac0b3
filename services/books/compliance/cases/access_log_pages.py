"""The access log page, which lists and verifies the log of the user's institution."""

from collections.abc import Mapping
from typing import Final

from aiohttp import web

from tallystick.services.books.api.shard_routing import ShardScope
from tallystick.services.books.api.table_export import EXPORTS
from tallystick.services.books.compliance.cases.filters import parse_access_query
from tallystick.services.books.compliance.cases.pages import (
    get_nonempty_fields,
    parse_selected_period,
)
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.compliance.cases.access_log_queries import (
    list_access_entries,
    require_log_institution,
    verify_access_log_chain,
)
from tallystick.services.database.store.access_log import AccessAction

ACTION_NAMES: Final[Mapping[str, str]] = {
    AccessAction.SIGN_IN: "Sign-in",
    AccessAction.VIEW: "View",
    AccessAction.EXPORT: "Export",
    AccessAction.CHANGE: "Change",
    AccessAction.DECISION: "Decision",
    AccessAction.ERASURE: "Erasure",
}

PAGES: Final = PageTable(log=None)
"""These handlers write their own access log entries."""


@PAGES.add("GET /access-log", shard=ShardScope.INSTANCE)
async def show_access_log_page(page_request: PageRequest) -> web.StreamResponse:
    """Render one page of the log. With the parameter `verify`, also verify the whole log."""
    institution = require_log_institution(
        page_request.viewer, compliance=page_request.identity.compliance
    )
    books = page_request.books
    fields = get_nonempty_fields(page_request, "user", "action", "from", "to")
    query = parse_access_query(
        fields | get_nonempty_fields(page_request, "cursor"), parse_selected_period(page_request)
    )
    await page_request.record_view("/access-log")
    page = await books.database.read(list_access_entries, books.keys, institution, query)
    verification = None
    if page_request.query_parameter("verify"):
        with page_request.request.app[EXPORTS].reserve(page_request.viewer.name, 1):
            head = page_request.query_parameter("head")
            verification = await books.database.read(
                verify_access_log_chain, books.keys, institution, head
            )
    return page_request.render_page(
        "access_log.html",
        page=page,
        wanted=query,
        fields=fields,
        actions=ACTION_NAMES,
        verification=verification,
        earlier_head=page_request.query_parameter("head"),
    )
