"""Routes and handlers for a bank's compliance cases.

A case is released only after its access log entry is durable.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any, Final

from aiohttp import hdrs, web

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import Handler
from tallystick.server.http.route import Route
from tallystick.services.books.api import case_schemas as schemas
from tallystick.services.books.api.access_log import (
    NO_STORE,
    PAGE_QUERY,
    PERIOD_QUERY,
    RECORDER,
    has_compliance_scope,
    period_in,
)
from tallystick.services.books.api.case_documents import case_file_document, summary_document
from tallystick.services.books.api.case_export import export_case
from tallystick.services.books.api.case_filters import Period, case_number, case_query
from tallystick.services.books.api.case_sheets import sheet
from tallystick.services.books.api.dependencies import BOOKS, viewer_in
from tallystick.services.books.api.query_parameters import account_from, query_of
from tallystick.services.books.api.request_bodies import body_of
from tallystick.services.books.api.table_export import EXPORTS, WORKBOOK, send_table
from tallystick.services.books.cases.actions import CaseChange, change_case, open_case
from tallystick.services.books.cases.filing import file_alerts
from tallystick.services.books.officer import Officer, officer_of
from tallystick.services.books.queries.cases import case_file, list_cases
from tallystick.services.books.store.access_log import AccessAction
from tallystick.services.books.view_models import AsOf

_OFFICERS: Final = frozenset({Scope.COMPLIANCE})
_ALSO: Final = " Also requires read:own."
_READ: Final = (RejectReason.BAD_REQUEST, RejectReason.NOT_READY, RejectReason.NOT_FOUND)
_LIST_QUERY: Final = (
    ("state", "open (default), overdue, closed or all."),
    ("source", "Only cases with an alert from this source: model, rule or sanctions."),
    ("outcome", "not_suspicious, monitor, fraud or reported. Makes `closed` the default state."),
    ("owner", "The subject of the owner's token, or - for unassigned cases."),
    ("account", "Any account of the customer."),
    *PERIOD_QUERY,
    *PAGE_QUERY,
)
_TABLE_QUERY: Final = (
    *PERIOD_QUERY,
    ("format", "xlsx (default) or csv."),
    ("decimal", "comma or point: format CSV for a spreadsheet that uses this decimal separator."),
)

CASE_ROUTES: Final = (
    Route(
        "list_cases",
        "GET",
        "/v1/cases",
        _OFFICERS,
        "List your bank's compliance cases." + _ALSO,
        schemas.PageOfCaseSummaries,
        query=_LIST_QUERY,
        refusals=_READ[:2],
    ),
    Route(
        "open_case",
        "POST",
        "/v1/cases",
        _OFFICERS,
        "Open a case on an account, or add the reason to the customer's open case." + _ALSO,
        schemas.OpenedCase,
        request=schemas.NewCase,
        refusals=(*_READ[:2], RejectReason.BAD_FIELD, RejectReason.FOREIGN_ACCOUNT),
    ),
    Route(
        "get_case",
        "GET",
        "/v1/cases/{number}",
        _OFFICERS,
        "Get a case with its alerts, history and money flow." + _ALSO,
        schemas.CaseFile,
        refusals=_READ,
    ),
    Route(
        "change_case",
        "POST",
        "/v1/cases/{number}/history",
        _OFFICERS,
        "Append a note, an owner, a deadline or a decision to a case's history." + _ALSO,
        schemas.CaseVersion,
        request=schemas.NewCaseEvent,
        refusals=(*_READ, RejectReason.BAD_FIELD),
    ),
    Route(
        "export_case",
        "GET",
        "/v1/cases/{number}/export",
        _OFFICERS,
        "Download a case and its receipts as a ZIP archive that verifies offline." + _ALSO,
        None,
        kinds=("application/zip",),
        refusals=_READ,
    ),
    Route(
        "export_case_table",
        "GET",
        "/v1/case-exports/{table}",
        _OFFICERS,
        "Download your bank's alerts or decisions as a spreadsheet." + _ALSO,
        None,
        query=_TABLE_QUERY,
        kinds=(WORKBOOK, "text/csv"),
        refusals=_READ,
    ),
)


async def listed(request: web.Request) -> web.Response:
    """Return one page of cases, including the alerts that have just been raised."""
    parts, officer = request.app[BOOKS], _officer(request)
    query, now_ms = query_of(request, frozenset(dict(_LIST_QUERY))), parts.now_ms()
    wanted = case_query(query, period_in(request, query))
    await file_alerts(parts.books, now_ms, batches_max=1)
    page = await parts.books.ask(list_cases, officer, wanted, now_ms)
    await request.app[RECORDER].view(officer.viewer, request.path, request.query_string, now_ms)
    cases = [summary_document(each) for each in page.cases]
    return _json({"cases": cases, "total": page.total, "next": page.next}, page.as_of)


async def create(request: web.Request) -> web.Response:
    """Open a case without an alert."""
    parts, officer = request.app[BOOKS], _officer(request)
    body = await body_of(request, schemas.NewCase)
    account = account_from(body.account.strip())
    number = await open_case(parts.books, officer, account, body.reason, parts.now_ms())
    return web.json_response({"number": number})


async def one(request: web.Request) -> web.Response:
    """Return a case in full."""
    parts, officer = request.app[BOOKS], _officer(request)
    query_of(request, frozenset())
    number = case_number(request.match_info["number"])
    case = await parts.books.ask(case_file, officer, number)
    await request.app[RECORDER].view(officer.viewer, f"/v1/cases/{number}", "", parts.now_ms())
    return _json(case_file_document(case), case.as_of)


async def change(request: web.Request) -> web.Response:
    """Append an event to a case's history. It is durable before the response is sent."""
    parts, officer = request.app[BOOKS], _officer(request)
    number = case_number(request.match_info["number"])
    wanted = CaseChange(**dict(await body_of(request, schemas.NewCaseEvent)))
    version = await change_case(parts.books, officer, number, wanted, parts.now_ms())
    return web.json_response({"version": version})


async def download(request: web.Request) -> web.Response:
    """Return a case as a ZIP archive."""
    return await send_export(request, _officer(request))


async def spreadsheet(request: web.Request) -> web.StreamResponse:
    """Stream the bank's alerts or decisions."""
    officer, query = _officer(request), query_of(request, frozenset(dict(_TABLE_QUERY)))
    return await send_sheet(request, officer, period_in(request, query))


async def send_export(request: web.Request, officer: Officer) -> web.Response:
    """Export the case in the request's path, and log the digest of the export."""
    parts, number = request.app[BOOKS], case_number(request.match_info["number"])
    now_ms = parts.now_ms()
    with request.app[EXPORTS].of(officer.viewer.name, 1):
        export = await parts.books.ask(export_case, officer, number, now_ms)
        archive = await asyncio.to_thread(export.as_zip)
    if request.method != hdrs.METH_HEAD:
        await request.app[RECORDER].record(
            officer.viewer, AccessAction.EXPORT, f"case {number}", now_ms, export.digest
        )
    headers = {hdrs.CONTENT_DISPOSITION: f'attachment; filename="{export.name}.zip"', **NO_STORE}
    return web.Response(body=archive, content_type="application/zip", headers=headers)


async def send_sheet(request: web.Request, officer: Officer, period: Period) -> web.StreamResponse:
    """Log and stream the table that the request's path names."""
    parts, name = request.app[BOOKS], request.match_info["table"]
    table = sheet(parts.books, officer, name, *period)
    if request.method != hdrs.METH_HEAD:
        await request.app[RECORDER].record(
            officer.viewer, AccessAction.EXPORT, name, parts.now_ms()
        )
    return await send_table(request, officer.viewer.name, name, table, parts.zone)


CASE_HANDLERS: Final[dict[str, Handler]] = {
    "list_cases": listed,
    "open_case": create,
    "get_case": one,
    "change_case": change,
    "export_case": download,
    "export_case_table": spreadsheet,
}


def _officer(request: web.Request) -> Officer:
    return officer_of(viewer_in(request), compliance=has_compliance_scope(request))


def _json(document: Mapping[str, Any], as_of: AsOf) -> web.Response:
    return web.json_response({**document, "as_of": asdict(as_of)}, headers=NO_STORE)
