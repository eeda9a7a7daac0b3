"""The pages that list limit rows, bank roles, restrictions and the findings of reports."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, TypeAlias

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import parse_place
from tallystick.services.books.queries import limit_rows, restrictions
from tallystick.services.books.queries.incoming_findings import incoming_findings
from tallystick.services.books.queries.reported_payments import reported_payments
from tallystick.services.books.queries.versions import ControlQuery
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Page
from tallystick.services.books.visibility import ControlDetail, Viewer
from tallystick.services.books.web.request_context import PageRequest

_Query: TypeAlias = Callable[[ReadSnapshot, Viewer, ControlQuery], Page[Any]]

_LIMIT_VIEWS: Final[Mapping[str, tuple[str, _Query]]] = {
    "": ("In force", limit_rows.limit_sets_in_force),
    "history": ("Changes", limit_rows.limit_set_history),
    "roles": ("Bank roles", limit_rows.bank_role_history),
}


async def limits(visit: PageRequest) -> web.StreamResponse:
    """Render the limit rows in force, their changes, or the changes to bank roles."""
    view = visit.field("view") if visit.field("view") in _LIMIT_VIEWS else ""
    wanted = _query(visit, ControlDetail.HIDDEN_ROWS)
    page = await visit.ask(_LIMIT_VIEWS[view][1], wanted)
    views = {name: label for name, (label, _) in _LIMIT_VIEWS.items()}
    banks = {each.id: each.name for each in visit.pages.books.genesis.participants}
    return visit.page("limit_rows.html", page.as_of, page=page, view=view, views=views, banks=banks)


async def restricted(visit: PageRequest) -> web.StreamResponse:
    """Render the restrictions in force, or their changes including seizures."""
    view = "history" if visit.field("view") == "history" else ""
    find = restrictions.restriction_history if view else restrictions.restrictions_in_force
    wanted = _query(visit, ControlDetail.RESTRICTIONS)
    page, bank = await visit.ask(find, wanted), "" if wanted.bank is None else wanted.bank
    views = {"": "In force", "history": "Changes and seizures"}
    return visit.page("restrictions.html", page.as_of, page=page, view=view, views=views, bank=bank)


async def reported(visit: PageRequest) -> web.StreamResponse:
    """Render the outgoing payments that a rule reported."""
    wanted = _query(visit, ControlDetail.HIDDEN_ROWS)
    page = await visit.ask(reported_payments, wanted)
    bank = "" if wanted.bank is None else wanted.bank
    return visit.page("reported_payments.html", page.as_of, page=page, bank=bank)


async def incoming(visit: PageRequest) -> web.StreamResponse:
    """Render the findings on incoming payments of a bank, of one account or of the network."""
    wanted, account = _query(visit, ControlDetail.INCOMING_FINDINGS), visit.field("account")
    wanted = replace(wanted, account=parse_account(account) if account else None)
    page = await visit.ask(incoming_findings, wanted)
    fields = {"account": account, "bank": "" if wanted.bank is None else wanted.bank}
    return visit.page(
        "incoming_findings.html", page.as_of, page=page, fields=fields, account=wanted.account
    )


def _query(visit: PageRequest, detail: ControlDetail) -> ControlQuery:
    if not visit.viewer.may_see_controls(detail, visit.viewer.bank):
        raise Refused(RejectReason.FORBIDDEN, "This page is for banks and supervisors.")
    before, genesis = visit.field("before"), visit.pages.books.genesis
    bank = {str(each.id): int(each.id) for each in genesis.participants}.get(visit.field("bank"))
    return ControlQuery(bank=bank, before=parse_place(before) if before else None)
