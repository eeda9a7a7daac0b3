"""The access log page, which lists and verifies the log of the user's institution."""

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.services.books.api.shard_routing import ShardScope
from tallystick.services.books.api.table_export import EXPORTS
from tallystick.services.books.compliance.cases.filters import parse_access_query
from tallystick.services.books.compliance.page_filters import (
    FieldErrors,
    get_nonempty_fields,
    read_period_filter,
    read_scope_filters,
)
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.compliance.cases.access_log_queries import (
    count_access_entries,
    list_access_entries,
    require_log_institution,
    verify_access_log_chain,
)
from tallystick.services.compliance.cases.log_subjects import LogSubject, describe_subjects
from tallystick.services.database.store.access_log import AccessAction

ACTION_NAMES: Final[Mapping[str, str]] = {
    AccessAction.SIGN_IN: "Sign-in",
    AccessAction.VIEW: "View",
    AccessAction.EXPORT: "Export",
    AccessAction.CHANGE: "Change",
    AccessAction.DECISION: "Decision",
    AccessAction.ERASURE: "Erasure",
    AccessAction.REFUSED: "Refused",
}
_LONG_ID: Final = re.compile(r"\b([0-9a-f]{6})[0-9a-f]{26,}")

PAGES: Final = PageTable(log=None)
"""These handlers write their own access log entries."""


@PAGES.add("GET /access-log", shard=ShardScope.INSTANCE)
async def show_access_log_page(page_request: PageRequest) -> web.StreamResponse:
    """Render one page of the log. With the parameter `verify`, also verify the whole log."""
    institution = require_log_institution(
        page_request.viewer, compliance=page_request.identity.compliance
    )
    books = page_request.books
    fields = get_nonempty_fields(page_request, "user", "action", "from", "to", "case", "customer")
    errors, officer = FieldErrors(), page_request.find_officer()
    query = parse_access_query(
        fields | get_nonempty_fields(page_request, "cursor"),
        read_period_filter(page_request, errors),
    )
    if officer:
        query = replace(query, scopes=await read_scope_filters(page_request, officer, errors))
    await page_request.record_view("/access-log")
    page = await books.database.read(list_access_entries, books.keys, institution, query)
    subjects: Mapping[str, LogSubject] = {}
    if officer:
        texts = [entry.subject for entry in page.entries]
        with suppress(Refused):  # the log stays readable while the ledger's tables are rebuilt
            subjects = await page_request.run_query(
                lambda snapshot, _: describe_subjects(snapshot, officer, texts)
            )
    verification = None
    if page_request.query_parameter("verify"):
        with page_request.request.app[EXPORTS].reserve(page_request.viewer.name, 1):
            head = page_request.query_parameter("head")
            verification = await books.database.read(
                verify_access_log_chain, books.keys, institution, head
            )
    return page_request.render_page(
        "access_log.html",
        status=400 if errors else 200,
        page=page,
        total=await books.database.read(count_access_entries, books.keys, institution, query),
        subjects=subjects,
        shorten_ids=partial(_LONG_ID.sub, r"\1…"),
        is_officer=officer is not None,
        errors=errors,
        wanted=query,
        fields=fields,
        actions=ACTION_NAMES,
        verification=verification,
        earlier_head=page_request.query_parameter("head"),
    )
