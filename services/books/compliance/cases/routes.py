"""Routes and handlers for a bank's compliance cases.

A case is released only after its access log entry is durable.
"""

import asyncio
from typing import Final

from aiohttp import hdrs, web
from msgspec import Struct

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import Handler
from tallystick.server.http.route import Route
from tallystick.services.books.api.dependencies import BOOKS, get_viewer
from tallystick.services.books.api.query_parameters import parse_account_param, read_query_params
from tallystick.services.books.api.request_bodies import parse_json_body
from tallystick.services.books.api.serializers import encode_compact_json
from tallystick.services.books.api.table_export import EXPORTS, XLSX_CONTENT_TYPE, send_table
from tallystick.services.books.compliance.cases import documents, schemas
from tallystick.services.books.compliance.cases.access_log_routes import (
    NO_STORE,
    PAGE_QUERY,
    PERIOD_QUERY,
    RECORDER,
    has_compliance_scope,
    parse_period,
)
from tallystick.services.books.compliance.cases.actions import CaseChange, change_case, open_case
from tallystick.services.books.compliance.cases.export import export_case
from tallystick.services.books.compliance.cases.filing import file_alerts
from tallystick.services.books.compliance.cases.filters import (
    Period,
    parse_case_number,
    parse_case_query,
)
from tallystick.services.books.compliance.cases.queries import list_cases, load_case_file
from tallystick.services.books.compliance.cases.serializers import (
    serialize_case_file,
    serialize_case_summary,
)
from tallystick.services.books.compliance.cases.sheets import build_sheet
from tallystick.services.books.database.officer import Officer, require_officer
from tallystick.services.books.database.store.access_log import AccessAction

_OFFICER_SCOPES: Final = frozenset({Scope.COMPLIANCE})
_SCOPE_NOTE: Final = " Also requires read:own."
_READ_REFUSALS: Final = (RejectReason.BAD_REQUEST, RejectReason.NOT_READY, RejectReason.NOT_FOUND)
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
        _OFFICER_SCOPES,
        "List your bank's compliance cases." + _SCOPE_NOTE,
        schemas.PageOfCaseSummaries,
        query=_LIST_QUERY,
        refusals=_READ_REFUSALS[:2],
    ),
    Route(
        "open_case",
        "POST",
        "/v1/cases",
        _OFFICER_SCOPES,
        "Open a case on an account, or add the reason to the customer's open case." + _SCOPE_NOTE,
        schemas.OpenedCase,
        request=schemas.NewCase,
        refusals=(*_READ_REFUSALS[:2], RejectReason.BAD_FIELD, RejectReason.FOREIGN_ACCOUNT),
    ),
    Route(
        "get_case",
        "GET",
        "/v1/cases/{number}",
        _OFFICER_SCOPES,
        "Get a case with its alerts, history and money flow." + _SCOPE_NOTE,
        schemas.CaseFile,
        refusals=_READ_REFUSALS,
    ),
    Route(
        "change_case",
        "POST",
        "/v1/cases/{number}/history",
        _OFFICER_SCOPES,
        "Append a note, an owner, a deadline or a decision to a case's history." + _SCOPE_NOTE,
        schemas.CaseVersion,
        request=schemas.NewCaseEvent,
        refusals=(*_READ_REFUSALS, RejectReason.BAD_FIELD),
    ),
    Route(
        "export_case",
        "GET",
        "/v1/cases/{number}/export",
        _OFFICER_SCOPES,
        "Download a case and its receipts as a ZIP archive that verifies offline." + _SCOPE_NOTE,
        None,
        media_types=("application/zip",),
        refusals=_READ_REFUSALS,
    ),
    Route(
        "export_case_table",
        "GET",
        "/v1/case-exports/{table}",
        _OFFICER_SCOPES,
        "Download your bank's alerts or decisions as a spreadsheet." + _SCOPE_NOTE,
        None,
        query=_TABLE_QUERY,
        media_types=(XLSX_CONTENT_TYPE, "text/csv"),
        refusals=_READ_REFUSALS,
    ),
)


async def get_cases(request: web.Request) -> web.Response:
    """Return one page of cases, including the alerts that have just been raised."""
    deps = request.app[BOOKS]
    officer = _require_officer(request)
    query = read_query_params(request, frozenset(dict(_LIST_QUERY)))
    now_ms = deps.now_ms()
    filters = parse_case_query(query, parse_period(request, query))
    await file_alerts(deps.books, now_ms, batches_max=1)
    page = await deps.books.run_query(list_cases, officer, filters, now_ms)
    await request.app[RECORDER].record_view(
        officer.viewer, request.path, request.query_string, now_ms
    )
    cases = [serialize_case_summary(case) for case in page.cases]
    return _json_response(
        documents.PageOfCaseSummaries(
            cases=cases, total=page.total, next=page.next, as_of=page.as_of
        )
    )


async def create_case(request: web.Request) -> web.Response:
    """Open a case without an alert."""
    deps = request.app[BOOKS]
    officer = _require_officer(request)
    body = await parse_json_body(request, schemas.NewCase)
    account = parse_account_param(body.account.strip())
    number = await open_case(deps.books, officer, account, body.reason, deps.now_ms())
    return _json_response(documents.OpenedCase(number=number))


async def get_case(request: web.Request) -> web.Response:
    """Return a case in full."""
    deps = request.app[BOOKS]
    officer = _require_officer(request)
    read_query_params(request, frozenset())
    number = parse_case_number(request.match_info["number"])
    case = await deps.books.run_query(load_case_file, officer, number)
    await request.app[RECORDER].record_view(
        officer.viewer, f"/v1/cases/{number}", "", deps.now_ms()
    )
    return _json_response(serialize_case_file(case))


async def create_case_event(request: web.Request) -> web.Response:
    """Append an event to a case's history. It is durable before the response is sent."""
    deps = request.app[BOOKS]
    officer = _require_officer(request)
    number = parse_case_number(request.match_info["number"])
    case_change = CaseChange(**dict(await parse_json_body(request, schemas.NewCaseEvent)))
    version = await change_case(deps.books, officer, number, case_change, deps.now_ms())
    return _json_response(documents.CaseVersion(version=version))


async def download_case(request: web.Request) -> web.Response:
    """Return a case as a ZIP archive."""
    return await send_case_export(request, _require_officer(request))


async def download_case_table(request: web.Request) -> web.StreamResponse:
    """Stream the bank's alerts or decisions."""
    officer = _require_officer(request)
    query = read_query_params(request, frozenset(dict(_TABLE_QUERY)))
    return await send_case_sheet(request, officer, parse_period(request, query))


async def send_case_export(request: web.Request, officer: Officer) -> web.Response:
    """Export the case in the request's path, and log the digest of the export."""
    deps = request.app[BOOKS]
    number = parse_case_number(request.match_info["number"])
    now_ms = deps.now_ms()
    with request.app[EXPORTS].reserve(officer.viewer.name, 1):
        export = await deps.books.run_query(export_case, officer, number, now_ms)
        archive = await asyncio.to_thread(export.to_zip)
    if request.method != hdrs.METH_HEAD:
        await request.app[RECORDER].record(
            officer.viewer, AccessAction.EXPORT, f"case {number}", now_ms, export.digest
        )
    headers = {hdrs.CONTENT_DISPOSITION: f'attachment; filename="{export.name}.zip"', **NO_STORE}
    return web.Response(body=archive, content_type="application/zip", headers=headers)


async def send_case_sheet(
    request: web.Request, officer: Officer, period: Period
) -> web.StreamResponse:
    """Log and stream the table that the request's path names."""
    deps, name = request.app[BOOKS], request.match_info["table"]
    table = build_sheet(deps.books, officer, name, *period)
    if request.method != hdrs.METH_HEAD:
        await request.app[RECORDER].record(officer.viewer, AccessAction.EXPORT, name, deps.now_ms())
    return await send_table(request, officer.viewer.name, name, table, deps.zone)


CASE_HANDLERS: Final[dict[str, Handler]] = {
    "list_cases": get_cases,
    "open_case": create_case,
    "get_case": get_case,
    "change_case": create_case_event,
    "export_case": download_case,
    "export_case_table": download_case_table,
}


def _require_officer(request: web.Request) -> Officer:
    return require_officer(get_viewer(request), compliance=has_compliance_scope(request))


def _json_response(document: Struct) -> web.Response:
    return web.json_response(text=encode_compact_json(document), headers=NO_STORE)
