"""The case list, the case page, and their forms and downloads."""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.api.query_parameters import parse_int_param
from tallystick.services.books.compliance.cases.filters import (
    Period,
    parse_case_number,
    parse_case_query,
    parse_enum_field,
)
from tallystick.services.books.compliance.cases.flow_diagram import build_flow_diagram
from tallystick.services.books.compliance.cases.progress import assess_progress
from tallystick.services.books.compliance.cases.routes import send_case_export, send_case_sheet
from tallystick.services.books.payments.account_fields import resolve_account
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest, redirect
from tallystick.services.compliance.cases.actions import (
    TEXT_MAX,
    CaseAction,
    CaseChange,
    change_case,
    open_case,
)
from tallystick.services.compliance.cases.blocked_amount_queries import (
    BlockedAmount,
    list_case_blocked_amounts,
)
from tallystick.services.compliance.cases.customer_queries import search_customers
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.queries import STATES, list_cases, load_case_file
from tallystick.services.compliance.cases.signed_changes import decide_change, list_changes
from tallystick.services.compliance.cases.views import (
    EVENT_NAMES,
    OUTCOME_NAMES,
    SOURCE_NAMES,
    AlertView,
    CaseFile,
    CaseOutcome,
)
from tallystick.services.compliance.screening.signed_log import SignatureRequired
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.current_payments import attach_later_statuses
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import IndexedPayment
from tallystick.services.database.visibility import Officer, Viewer
from tallystick.services.sql.batches import batched
from tallystick.wallet.core.screening_statements import build_statement_typed_data

_FILTERS: Final = ("state", "source", "outcome", "owner", "account", "from", "to")
_TEMPLATE_CONTEXT: Final = {
    "outcomes": OUTCOME_NAMES,
    "sources": SOURCE_NAMES,
    "text_max": TEXT_MAX,
}
_INPUT_ERRORS: Final = (RejectReason.BAD_FIELD, RejectReason.BAD_REQUEST)

PAGES: Final = PageTable(log=None)
"""These handlers write their own access log entries."""


@PAGES.add("GET /cases")
async def show_cases_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the bank's cases."""
    return await _render_list_page(page_request, page_request.require_officer())


@PAGES.add("POST /cases")
async def create_case(page_request: PageRequest) -> web.StreamResponse:
    """Open a case from the form below the list, or decide on a change of screening."""
    officer = page_request.require_officer()
    form = await page_request.read_form()
    try:
        if change_id := form.get("change"):
            signature = None if "decline" in form else form.get("signature", "")
            await decide_change(
                page_request.books, officer, change_id, signature, page_request.now_ms
            )
            return redirect("/cases")
        account = await _resolve_customer(page_request, officer, form.get("account", ""))
        number = await open_case(
            page_request.books, officer, account, form.get("text", ""), page_request.now_ms
        )
    except SignatureRequired as required:
        return await _render_sign_page(page_request, required.statement, form, "/cases")
    except Refused as error:
        if error.reason not in (*_INPUT_ERRORS, RejectReason.FOREIGN_ACCOUNT):
            raise
        return await _render_list_page(
            page_request, officer, error.detail or "Your bank has no such account.", form
        )
    return redirect(f"/cases/{number}")


@PAGES.add("GET /cases/{number}")
async def show_case_page(page_request: PageRequest) -> web.StreamResponse:
    """Render one case."""
    return await _render_case_page(page_request, page_request.require_officer())


@PAGES.add("POST /cases/{number}")
async def update_case(page_request: PageRequest) -> web.StreamResponse:
    """Apply one of the case page's forms. On an error, show the page again with what was typed."""
    officer = page_request.require_officer()
    form = await page_request.read_form()
    number = parse_case_number(page_request.request.match_info["number"])
    try:
        case_change = _parse_case_change(page_request, officer, form)
        await change_case(page_request.books, officer, number, case_change, page_request.now_ms)
    except SignatureRequired as required:
        case, _ = await page_request.run_query(_load_case, officer, number)
        await page_request.record_view(path := f"/cases/{number}")
        alerts = [alert for alert in case.alerts if alert.id == case_change.alert]
        if case_change.action is CaseAction.CLEAR_HIT:  # This releases every payment of the hit.
            hits = {alert.details.hit for alert in alerts}
            alerts = [alert for alert in case.alerts if alert.details.hit in hits]
        return await _render_sign_page(page_request, required.statement, form, path, alerts)
    except Refused as error:
        if error.reason not in (*_INPUT_ERRORS, RejectReason.FORBIDDEN):
            raise
        return await _render_case_page(page_request, officer, error.detail, form)
    if case_change.action in (CaseAction.CLEAR_HIT, CaseAction.CONFIRM_HIT):
        case, blocked_amounts = await page_request.run_query(_load_case, officer, number)
        # The case page offers the return, which a seizure would rule out.
        can_return = any(payment.can_return for payment in case.stopped_payments)
        if not can_return and any(amount.step != "review" for amount in blocked_amounts):
            return redirect(f"/cases/{number}/blocked")
    return redirect(f"/cases/{number}")


@PAGES.add("GET /cases/{number}/export")
async def download_case(page_request: PageRequest) -> web.StreamResponse:
    """Send a case as a ZIP archive."""
    return await send_case_export(page_request.request, page_request.require_officer())


@PAGES.add("GET /case-exports/{table}")
async def download_spreadsheet(page_request: PageRequest) -> web.StreamResponse:
    """Send the bank's alerts or decisions of the selected days."""
    return await send_case_sheet(
        page_request.request, page_request.require_officer(), parse_selected_period(page_request)
    )


def get_nonempty_fields(page_request: PageRequest, *names: str) -> dict[str, str]:
    """Return those of the named query parameters that are not empty."""
    return {name: text for name in names if (text := page_request.query_parameter(name))}


def parse_selected_period(page_request: PageRequest) -> Period:
    """Return the period of the date fields `from` and `to`, including both days."""
    first, last = (
        page_request.parse_day(page_request.query_parameter(name)) for name in ("from", "to")
    )
    return None if first is None else first.from_ms, None if last is None else last.to_ms


async def _resolve_customer(page_request: PageRequest, officer: Officer, text: str) -> bytes:
    """Return the ledger account or the hub customer that `text` names, or raise `Refused`."""
    with suppress(Refused):
        return parse_account(text.strip())
    customers = await page_request.books.run_query(search_customers, officer, text.strip())
    if len(customers) > 1:
        raise bad_request_error("Several customers have this name. Enter an IBAN or account ID.")
    return customers[0].id if customers else await resolve_account(page_request, text)


async def _render_sign_page(
    page_request: PageRequest,
    statement: str,
    form: Mapping[str, str],
    back: str,
    alerts: Sequence[AlertView] = (),
) -> web.Response:
    """Ask for a signature, with which the browser then submits the same form again."""
    return page_request.render_page(
        "screening_sign.html",
        await page_request.run_query(lambda snapshot, _: snapshot.as_of),
        statement=statement,
        alerts=alerts,
        current_payments=await page_request.run_query(_load_current_payments, alerts),
        fields={name: form[name] for name in ("action", "alert", "text", "change") if name in form},
        typed=json.dumps(build_statement_typed_data(statement)),
        chain=hex(page_request.terms.chain),
        back=back,
    )


async def _render_list_page(
    page_request: PageRequest,
    officer: Officer,
    error_message: str = "",
    form_values: Mapping[str, str] | None = None,
) -> web.Response:
    fields = get_nonempty_fields(page_request, *_FILTERS)
    filters = fields | get_nonempty_fields(page_request, "cursor")
    text = filters.pop("account", "")
    query = parse_case_query(filters, parse_selected_period(page_request))
    if text:
        query = replace(query, customer=await _resolve_customer(page_request, officer, text))
    await file_alerts(page_request.books, page_request.now_ms, batches_max=1)
    page = await page_request.run_query(
        lambda snapshot, _: list_cases(snapshot, officer, query, page_request.now_ms)
    )
    query_string = page_request.request.query_string
    await page_request.record_view("/cases", query_string)
    return page_request.render_page(
        "cases.html",
        page.as_of,
        400 if error_message else 200,
        page=page,
        wanted=query,
        fields=fields,
        states=STATES,
        changes=await page_request.books.database.read(list_changes, officer.bank),
        officer=officer,
        at_ms=page_request.now_ms,
        fault=error_message,
        typed=form_values or {},
        **_TEMPLATE_CONTEXT,
    )


async def _render_case_page(
    page_request: PageRequest,
    officer: Officer,
    error_message: str = "",
    form_values: Mapping[str, str] | None = None,
) -> web.Response:
    number = parse_case_number(page_request.request.match_info["number"])
    case, blocked_amounts = await page_request.run_query(_load_case, officer, number)
    await page_request.record_view(f"/cases/{number}")
    return page_request.render_page(
        "case_file.html",
        case.as_of,
        400 if error_message else 200,
        case=case,
        current_payments=await page_request.run_query(_load_current_payments, case.alerts),
        blocked=blocked_amounts,
        progress=assess_progress(case, page_request.now_ms),
        diagrams=[
            (customer.name, flow, build_flow_diagram(flow))
            for customer, flows in case.customer_flows
            for flow in flows.assets
        ],
        titles={alert.id: alert.details.screened_name or alert.title for alert in case.alerts},
        events=EVENT_NAMES,
        officer=officer,
        at_ms=page_request.now_ms,
        fault=error_message,
        typed=form_values or {},
        **_TEMPLATE_CONTEXT,
    )


def _load_case(
    snapshot: ReadSnapshot, viewer: Viewer, officer: Officer, number: int
) -> tuple[CaseFile, list[BlockedAmount]]:
    case = load_case_file(snapshot, officer, number)
    return case, list_case_blocked_amounts(snapshot, viewer, case)


def _load_current_payments(
    snapshot: ReadSnapshot, viewer: Viewer, alerts: Sequence[AlertView]
) -> dict[LedgerPosition, IndexedPayment]:
    """Return the alerts' payments with the status that the payment list shows."""
    payments = [alert.ended or alert.payment for alert in alerts if alert.payment]
    return {
        payment.place: payment
        for batch in batched(payments)
        for payment in attach_later_statuses(snapshot, viewer, batch)
    }


def _parse_case_change(
    page_request: PageRequest, officer: Officer, form: Mapping[str, str]
) -> CaseChange:
    action = parse_enum_field(CaseAction, form, "action")
    if action is None:
        raise bad_request_error("The form does not say what to do with the case.")
    declines_freeze = action is CaseAction.CONFIRM_HIT and form.get("freeze") == "no"
    case_change = CaseChange(
        action,
        text=form.get("text", ""),
        owner=officer.name if form.get("me") else form.get("owner", ""),
        outcome=parse_enum_field(CaseOutcome, form, "outcome"),
        alert=form.get("alert", ""),
        signature=form.get("signature", ""),
        no_freeze_reason=form.get("no_freeze_reason", "") if declines_freeze else None,
        version=parse_int_param(form["version"], "version") if "version" in form else None,
    )
    day = page_request.parse_day(form.get("deadline", "").strip())
    return case_change if day is None else replace(case_change, deadline_ms=day.to_ms - 1)
