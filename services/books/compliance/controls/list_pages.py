"""The pages that list limit rows, bank roles, restrictions and the findings of reports."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, TypeAlias

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.compliance.controls.pages import load_restriction_names
from tallystick.services.books.compliance.page_filters import (
    FieldErrors,
    get_nonempty_fields,
    read_scope_filters,
)
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.compliance import restrictions
from tallystick.services.compliance.cases.restriction_causes import (
    find_restriction_cases,
    list_gateway_freezes,
)
from tallystick.services.compliance.limits.incoming_findings import list_incoming_findings
from tallystick.services.compliance.limits.reported_payments import list_reported_payments
from tallystick.services.database.queries import limit_rows
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Page
from tallystick.services.database.visibility import ControlDetail, Viewer

_Query: TypeAlias = Callable[[ReadSnapshot, Viewer, ControlQuery], Page[Any]]

_LIMIT_VIEWS: Final[Mapping[str, tuple[str, _Query]]] = {
    "": ("In force", limit_rows.list_active_limit_sets),
    "history": ("Changes", limit_rows.list_limit_set_changes),
    "roles": ("Bank roles", limit_rows.list_bank_role_changes),
}

PAGES: Final = PageTable()


@PAGES.add("GET /rules/limits", log=None)
async def show_limits_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the limit rows in force, their changes, or the changes to bank roles."""
    view = page_request.query_parameter("view")
    if view not in _LIMIT_VIEWS:
        view = ""
    query = await _parse_control_query(page_request, ControlDetail.HIDDEN_ROWS)
    _, load_page = _LIMIT_VIEWS[view]
    page = await page_request.run_query(load_page, query)
    views = {name: label for name, (label, _) in _LIMIT_VIEWS.items()}
    banks = {bank.id: bank.name for bank in await page_request.books.load_banks()}
    return page_request.render_page(
        "limit_rows.html", page.as_of, page=page, view=view, views=views, banks=banks
    )


@PAGES.add("GET /compliance/restrictions", "GET /compliance/send")
async def show_restrictions_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the restrictions in force, or their changes including seizures."""
    view = "history" if page_request.query_parameter("view") == "history" else ""
    fetch_page = (
        restrictions.list_restriction_history if view else restrictions.list_active_restrictions
    )
    query = await _parse_control_query(page_request, ControlDetail.RESTRICTIONS)
    errors, officer = FieldErrors(), page_request.find_officer()
    scopes = await read_scope_filters(page_request, officer, errors) if officer else ()

    def read(snapshot: ReadSnapshot, viewer: Viewer) -> tuple[Page[Any], dict[str, Any]]:
        filters = [
            restrictions.match_restrictions(snapshot, scope.accounts, scope.references)
            for scope in scopes
        ]
        page = fetch_page(snapshot, viewer, query, *filters)
        total, blocked = restrictions.sum_active_restrictions(snapshot, viewer, query, *filters)
        causes = find_restriction_cases(snapshot, officer, page.lines) if officer else {}
        frozen = list_gateway_freezes(snapshot, officer.bank, scopes) if officer else (0, [])
        return page, {"total": total, "blocked": blocked, "causes": causes, "frozen": frozen}

    page, values = await page_request.run_query(read)
    await load_restriction_names(page_request, page.lines)
    return page_request.render_page(
        "restrictions.html",
        page.as_of,
        400 if errors else 200,
        page=page,
        view=view,
        views={"": "In force", "history": "Changes and seizures"},
        bank="" if query.bank is None else query.bank,
        fields=get_nonempty_fields(page_request, "case", "customer"),
        errors=errors,
        is_officer=officer is not None,
        **values,
    )


@PAGES.add("GET /compliance/reports")
async def show_reported_payments_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the outgoing payments that a rule reported."""
    query = await _parse_control_query(page_request, ControlDetail.HIDDEN_ROWS)
    page = await page_request.run_query(list_reported_payments, query)
    bank = "" if query.bank is None else query.bank
    return page_request.render_page("reported_payments.html", page.as_of, page=page, bank=bank)


@PAGES.add("GET /compliance/incoming")
async def show_incoming_findings_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the findings on incoming payments of a bank, of one account or of the network."""
    query = await _parse_control_query(page_request, ControlDetail.INCOMING_FINDINGS)
    account = page_request.query_parameter("account")
    query = replace(query, account=parse_account(account) if account else None)
    page = await page_request.run_query(list_incoming_findings, query)
    fields = {"account": account, "bank": "" if query.bank is None else query.bank}
    return page_request.render_page(
        "incoming_findings.html", page.as_of, page=page, fields=fields, account=query.account
    )


async def _parse_control_query(page_request: PageRequest, detail: ControlDetail) -> ControlQuery:
    if not page_request.viewer.can_see_controls(detail, page_request.viewer.bank):
        raise Refused(RejectReason.FORBIDDEN, "This page is for banks and regulators.")
    banks = await page_request.books.load_banks()
    bank = {str(bank.id): int(bank.id) for bank in banks}.get(page_request.query_parameter("bank"))
    return ControlQuery(bank=bank, before=page_request.position_parameter("before"))
