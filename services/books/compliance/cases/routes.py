"""Routes and handlers for a bank's compliance cases.

A case is released only after its access log entry is durable.
"""

import asyncio
from typing import Annotated, Final, Literal

from aiohttp import hdrs, web
from pydantic import Field, StrictInt

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.json_body import parse_json_body
from tallystick.server.http.schemas import Model
from tallystick.services.books.api.access_recorder import RECORDER
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, has_compliance_scope
from tallystick.services.books.api.query_parameters import parse_account_param
from tallystick.services.books.api.route_table import QUERY, BooksRouteTable
from tallystick.services.books.api.route_terms import (
    DECIMAL_PARAM,
    LOOKUP_REFUSALS,
    OFFICERS,
    SEARCH_REFUSALS,
    TIME_RANGE_PARAMS,
)
from tallystick.services.books.api.serializers import build_document
from tallystick.services.books.api.table_export import EXPORTS, XLSX_CONTENT_TYPE, send_table
from tallystick.services.books.compliance.cases import documents
from tallystick.services.books.compliance.cases.access_log_routes import (
    PAGE_PARAMS,
    parse_period,
)
from tallystick.services.books.compliance.cases.export import export_case
from tallystick.services.books.compliance.cases.filters import (
    Period,
    parse_case_number,
    parse_case_query,
    parse_hit_page,
)
from tallystick.services.books.compliance.cases.serializers import (
    serialize_case_file,
    serialize_case_summary,
    serialize_changes,
    serialize_open_hit,
)
from tallystick.services.books.compliance.cases.sheets import build_sheet
from tallystick.services.compliance.cases import hit_batches
from tallystick.services.compliance.cases.actions import (
    DECISION_ACTIONS,
    CaseAction,
    CaseChange,
    change_case,
    open_case,
)
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.hit_queries import list_waiting_batches
from tallystick.services.compliance.cases.hit_queue import list_open_hits
from tallystick.services.compliance.cases.queries import list_cases, load_case_file
from tallystick.services.compliance.cases.signed_changes import (
    decide_change,
    list_case_statements,
    list_changes,
)
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.access_log import AccessAction
from tallystick.services.database.visibility import Officer, require_officer

_LIST_REFUSALS: Final = (RejectReason.BAD_REQUEST, RejectReason.NOT_READY)

ROUTES: Final = BooksRouteTable(refusals=(*_LIST_REFUSALS, RejectReason.NOT_FOUND))

_Number = Annotated[StrictInt, Field(ge=0, lt=2**53)]


class NewCase(Model):
    """A request to open a compliance case manually, without an alert."""

    account: str
    reason: str


class NewCaseEvent(Model):
    """A change to a case."""

    action: CaseAction
    text: str = ""
    """The note or the reason, up to 4,000 characters. Required except for `assign`."""
    owner: str = ""
    """For `assign`: the subject of the new owner's token. Empty leaves the case unassigned."""
    deadline_ms: _Number | None = None
    """For `set_deadline`: the new deadline."""
    outcome: CaseOutcome | None = None
    """For `decide`: the outcome of the case."""
    alert: str = ""
    """For `clear_hit`, `confirm_hit`, `return_payment` and `waive_step`: the id of the alert."""
    version: _Number | None = None
    """For `decide`: the version that you read. The request fails if an alert was added since."""
    no_freeze_reason: str | None = None
    """For `confirm_hit`: a reason not to freeze the customer's accounts. Omit it to freeze them."""
    signature: str = ""
    """For `clear_hit`, `return_payment` and `waive_step`: your EIP-712 signature on the
    decision's entry in the case's `statements`, in hex."""


class ScreeningChangeDecision(Model):
    """A reviewer's decision on a change of screening."""

    id: str
    signature: str | None
    """Your EIP-712 signature on the change's statement, in hex, or null to decline the change."""


class HitBatchDecision(Model):
    """A decision on up to 100 open hits."""

    action: Literal["clear_hit", "confirm_hit"]
    hits: list[str]
    """The hits' ids, or at least the first 12 digits of each."""
    text: str
    """The reason, up to 4,000 characters."""
    signature: str = ""
    """For `clear_hit`: your EIP-712 signature on the hits' `statement`, in hex."""


@ROUTES.add(
    "list_open_hits",
    "GET /v1/hits",
    OFFICERS,
    query={
        "sort": "oldest (default), weakest, strongest, name or entry.",
        "offset": "The value of `next` from the previous page.",
        "ids": "Return exactly these hits, separated by commas, and the statement that clears them.",
    },
    refusals=(*_LIST_REFUSALS, RejectReason.BAD_FIELD),
)
async def get_open_hits(request: web.Request) -> documents.OpenHits:
    """List your bank's open sanctions hits, and the batches that need a second signature.
    The token must also have the `read:own` scope.
    """
    deps, officer, query = request.app[BOOKS], _require_officer(request), request[QUERY]
    read, vault, bank = deps.books.database.read, deps.books.keys, officer.bank
    await file_alerts(deps.books, deps.now_ms(), batches_max=1)
    await request.app[RECORDER].record_view(
        officer.viewer, request.path, request.query_string, deps.now_ms()
    )
    if "ids" in query:
        review = await read(hit_batches.review_batch, vault, bank, query["ids"].split(","))
        hits = list(map(serialize_open_hit, review.hits))
        return documents.OpenHits(hits=hits, total=len(hits), statement=review.statement)
    queue = await read(list_open_hits, vault, bank, *parse_hit_page(query))
    batches = await read(list_waiting_batches, bank)
    return documents.OpenHits(
        hits=list(map(serialize_open_hit, queue.hits)),
        total=queue.total,
        next=queue.next,
        batches=[build_document(documents.WaitingHitBatch, batch) for batch in batches],
    )


@ROUTES.add(
    "decide_hits", "POST /v1/hits", OFFICERS, request=HitBatchDecision, refusals=LOOKUP_REFUSALS
)
async def decide_hits(request: web.Request) -> documents.HitBatchResult:
    """Clear or confirm several open hits with one reason, all or none. Confirming freezes your own
    customers. The token must also have the `read:own` scope.
    """
    deps, officer = request.app[BOOKS], _require_officer(request)
    body = await parse_json_body(request, HitBatchDecision)
    decision = hit_batches.BatchDecision(
        body.hits, body.action == "clear_hit", body.text, body.signature
    )
    waiting_count = await hit_batches.decide_batch(deps.books, officer, decision, deps.now_ms())
    return documents.HitBatchResult(waiting=waiting_count)


@ROUTES.add("list_screening_changes", "GET /v1/screening-changes", OFFICERS, query={})
async def get_screening_changes(request: web.Request) -> documents.ScreeningChanges:
    """List the changes of sanctions lists and screening settings that wait for signatures."""
    database, bank = request.app[BOOKS].books.database, _require_officer(request).bank
    return serialize_changes(await database.read(list_changes, bank))


@ROUTES.add(
    "decide_screening_change",
    "POST /v1/screening-changes",
    OFFICERS,
    request=ScreeningChangeDecision,
    refusals=LOOKUP_REFUSALS,
)
async def decide_screening_change(request: web.Request) -> documents.ScreeningChanges:
    """Sign or decline a change of screening, and return the changes that still wait."""
    deps, officer = request.app[BOOKS], _require_officer(request)
    body = await parse_json_body(request, ScreeningChangeDecision)
    changes = await decide_change(deps.books, officer, body.id, body.signature, deps.now_ms())
    return serialize_changes(changes)


@ROUTES.add(
    "list_cases",
    "GET /v1/cases",
    OFFICERS,
    query={
        "state": "open (default), overdue, closed or all.",
        "source": "Only cases with an alert from this source: model, rule or sanctions.",
        "outcome": "not_suspicious, monitor, fraud or reported. Makes `closed` the default state.",
        "owner": "The case owner's token subject, or `-` for unassigned cases.",
        "account": "Return only the cases of this account's customer.",
        **TIME_RANGE_PARAMS,
        **PAGE_PARAMS,
    },
    refusals=_LIST_REFUSALS,
)
async def get_cases(request: web.Request) -> documents.PageOfCaseSummaries:
    """List your bank's compliance cases. The token must also have the `read:own` scope.

    The list includes the alerts that have just been raised.
    """
    deps = request.app[BOOKS]
    officer = _require_officer(request)
    query = request[QUERY]
    now_ms = deps.now_ms()
    filters = parse_case_query(query, parse_period(request, query))
    await file_alerts(deps.books, now_ms, batches_max=1)
    page = await deps.books.run_query(list_cases, officer, filters, now_ms)
    await request.app[RECORDER].record_view(
        officer.viewer, request.path, request.query_string, now_ms
    )
    cases = map(serialize_case_summary, page.cases)
    return build_document(documents.PageOfCaseSummaries, page, cases=cases)


@ROUTES.add(
    "open_case",
    "POST /v1/cases",
    OFFICERS,
    request=NewCase,
    refusals=(*SEARCH_REFUSALS, RejectReason.FOREIGN_ACCOUNT),
)
async def create_case(request: web.Request) -> documents.OpenedCase:
    """Open a compliance case for an account. If the customer already has an open case, your
    `reason` is added to that case instead. The token must also have the `read:own` scope.
    """
    deps = request.app[BOOKS]
    officer = _require_officer(request)
    body = await parse_json_body(request, NewCase)
    account = parse_account_param(body.account.strip())
    number = await open_case(deps.books, officer, account, body.reason, deps.now_ms())
    return documents.OpenedCase(number=number)


@ROUTES.add("get_case", "GET /v1/cases/{number}", OFFICERS, query={})
async def get_case(request: web.Request) -> documents.CaseFile:
    """Get a compliance case with its alerts, its history and the customer's flow of funds. The
    token must also have the `read:own` scope."""
    deps = request.app[BOOKS]
    officer = _require_officer(request)
    number = parse_case_number(request.match_info["number"])

    def read_case(snapshot: ReadSnapshot) -> documents.CaseFile:
        case = load_case_file(snapshot, officer, number)
        return serialize_case_file(case, list_case_statements(snapshot, officer.bank, case))

    document = await deps.books.run_query(read_case)
    await request.app[RECORDER].record_view(
        officer.viewer, f"/v1/cases/{number}", "", deps.now_ms()
    )
    return document


@ROUTES.add(
    "change_case",
    "POST /v1/cases/{number}/history",
    OFFICERS,
    request=NewCaseEvent,
    refusals=LOOKUP_REFUSALS,
)
async def create_case_event(request: web.Request) -> documents.CaseVersion:
    """Append a note, an owner, a deadline or a decision to a case's history. The token must also
    have the `read:own` scope.

    The event is durable before the response is sent.
    """
    deps = request.app[BOOKS]
    officer = _require_officer(request)
    number = parse_case_number(request.match_info["number"])
    case_change = CaseChange(**dict(await parse_json_body(request, NewCaseEvent)))
    try:
        version = await change_case(deps.books, officer, number, case_change, deps.now_ms())
    except Refused as refusal:
        if case_change.action in DECISION_ACTIONS and refusal.reason is RejectReason.BAD_FIELD:
            await request.app[RECORDER].record_refusal(
                officer.viewer, request, deps.now_ms(), case_change.action
            )
        raise
    return documents.CaseVersion(version=version)


@ROUTES.add(
    "export_case", "GET /v1/cases/{number}/export", OFFICERS, media_types=("application/zip",)
)
async def download_case(request: web.Request) -> web.Response:
    """Download a case and its receipts as a ZIP archive for offline verification. The token must
    also have the `read:own` scope.
    """
    return await send_case_export(request, _require_officer(request))


@ROUTES.add(
    "export_case_table",
    "GET /v1/case-exports/{table}",
    OFFICERS,
    query={**TIME_RANGE_PARAMS, "format": "xlsx (default) or csv.", **DECIMAL_PARAM},
    media_types=(XLSX_CONTENT_TYPE, "text/csv"),
)
async def download_case_table(request: web.Request) -> web.StreamResponse:
    """Download your bank's alerts or decisions as a spreadsheet. The token must also have the
    `read:own` scope."""
    officer = _require_officer(request)
    query = request[QUERY]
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
    headers = {hdrs.CONTENT_DISPOSITION: f'attachment; filename="{export.name}.zip"'}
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


def _require_officer(request: web.Request) -> Officer:
    return require_officer(get_viewer(request), compliance=has_compliance_scope(request))
