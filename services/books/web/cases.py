"""The case list, the case page, and their forms and downloads."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from aiohttp import hdrs, web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.api.case_filters import Period, case_number, case_query, choice
from tallystick.services.books.api.cases import send_export, send_sheet
from tallystick.services.books.api.query_parameters import account_from, number_from
from tallystick.services.books.case_views import (
    EVENT_NAMES,
    OUTCOME_NAMES,
    SOURCE_NAMES,
    CaseFile,
    CaseOutcome,
)
from tallystick.services.books.cases.actions import (
    TEXT_MAX,
    CaseAction,
    CaseChange,
    change_case,
    open_case,
)
from tallystick.services.books.cases.filing import file_alerts
from tallystick.services.books.officer import Officer, officer_of
from tallystick.services.books.queries.blocked_amounts import BlockedAmount, blocked_in_case
from tallystick.services.books.queries.cases import STATES, case_file, list_cases
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.flow_diagram import flow_diagram
from tallystick.services.books.web.formatting import Day
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.sessions import FORM

_FILTERS: Final = ("state", "source", "outcome", "owner", "account", "from", "to")
_NAMES: Final = {"outcomes": OUTCOME_NAMES, "sources": SOURCE_NAMES, "text_max": TEXT_MAX}
_INPUT_ERRORS: Final = (RejectReason.BAD_FIELD, RejectReason.BAD_REQUEST)


async def listed(visit: PageRequest) -> web.StreamResponse:
    """Render the bank's cases."""
    return await _list_page(visit, _officer(visit))


async def create(visit: PageRequest) -> web.StreamResponse:
    """Open a case from the form below the list."""
    officer, form = _officer(visit), await _form(visit)
    try:
        account = account_from(form.get("account", "").strip(), "The account")
        number = await open_case(
            visit.pages.books, officer, account, form.get("text", ""), visit.now_ms
        )
    except Refused as refused:
        if refused.reason not in (*_INPUT_ERRORS, RejectReason.FOREIGN_ACCOUNT):
            raise
        return await _list_page(
            visit, officer, refused.detail or "Your bank has no such account.", form
        )
    return _redirect(number)


async def show(visit: PageRequest) -> web.StreamResponse:
    """Render one case."""
    return await _case_page(visit, _officer(visit))


async def change(visit: PageRequest) -> web.StreamResponse:
    """Apply one of the case page's forms. On an error, show the page again with what was typed."""
    officer, form = _officer(visit), await _form(visit)
    number = case_number(visit.request.match_info["number"])
    try:
        wanted = _change_in(visit, officer, form)
        await change_case(visit.pages.books, officer, number, wanted, visit.now_ms)
    except Refused as refused:
        if refused.reason not in _INPUT_ERRORS:
            raise
        return await _case_page(visit, officer, refused.detail, form)
    if wanted.alert:
        _, blocked = await visit.ask(_load_case, officer, number)
        if any(each.step != "review" for each in blocked):
            return web.Response(status=303, headers={hdrs.LOCATION: f"/cases/{number}/blocked"})
    return _redirect(number)


async def download(visit: PageRequest) -> web.StreamResponse:
    """Send a case as a ZIP archive."""
    return await send_export(visit.request, _officer(visit))


async def spreadsheet(visit: PageRequest) -> web.StreamResponse:
    """Send the bank's alerts or decisions of the selected days."""
    return await send_sheet(visit.request, _officer(visit), selected_days(visit))


def filled_fields(visit: PageRequest, *names: str) -> dict[str, str]:
    """Return those of the named query parameters that are not empty."""
    return {name: text for name in names if (text := visit.field(name))}


def selected_days(visit: PageRequest) -> Period:
    """Return the period of the date fields `from` and `to`, including both days."""
    first, last = (_day(visit, visit.field(name)) for name in ("from", "to"))
    return None if first is None else first.from_ms, None if last is None else last.to_ms


async def _list_page(
    visit: PageRequest, officer: Officer, fault: str = "", typed: Mapping[str, str] | None = None
) -> web.Response:
    fields = filled_fields(visit, *_FILTERS)
    wanted = case_query(fields | filled_fields(visit, "cursor"), selected_days(visit))
    await file_alerts(visit.pages.books, visit.now_ms, batches_max=1)
    page = await visit.ask(lambda look, _: list_cases(look, officer, wanted, visit.now_ms))
    query = visit.request.query_string
    await visit.pages.recorder.view(visit.viewer, "/cases", query, visit.now_ms)
    return visit.page(
        "cases.html",
        page.as_of,
        400 if fault else 200,
        page=page,
        wanted=wanted,
        fields=fields,
        states=STATES,
        officer=officer,
        at_ms=visit.now_ms,
        fault=fault,
        typed=typed or {},
        **_NAMES,
    )


async def _case_page(
    visit: PageRequest, officer: Officer, fault: str = "", typed: Mapping[str, str] | None = None
) -> web.Response:
    number = case_number(visit.request.match_info["number"])
    case, blocked = await visit.ask(_load_case, officer, number)
    await visit.pages.recorder.view(visit.viewer, f"/cases/{number}", "", visit.now_ms)
    return visit.page(
        "case_file.html",
        case.as_of,
        400 if fault else 200,
        case=case,
        blocked=blocked,
        diagrams=[(flow, flow_diagram(flow)) for flow in case.flow.assets],
        titles={alert.id: alert.title for alert in case.alerts},
        events=EVENT_NAMES,
        officer=officer,
        at_ms=visit.now_ms,
        fault=fault,
        typed=typed or {},
        **_NAMES,
    )


def _load_case(
    look: ReadSnapshot, viewer: Viewer, officer: Officer, number: int
) -> tuple[CaseFile, list[BlockedAmount]]:
    case = case_file(look, officer, number)
    return case, blocked_in_case(look, viewer, case)


def _change_in(visit: PageRequest, officer: Officer, form: Mapping[str, str]) -> CaseChange:
    action = choice(CaseAction, form, "action")
    if action is None:
        raise Refused(RejectReason.BAD_REQUEST, "The form does not say what to do with the case.")
    wanted = CaseChange(
        action,
        text=form.get("text", ""),
        owner=officer.name if form.get("me") else form.get("owner", ""),
        outcome=choice(CaseOutcome, form, "outcome"),
        alert=form.get("alert", ""),
        version=number_from(form["version"], "version") if "version" in form else None,
    )
    day = _day(visit, form.get("deadline", "").strip())
    return wanted if day is None else replace(wanted, deadline_ms=day.to_ms - 1)


def _day(visit: PageRequest, text: str) -> Day | None:
    day = visit.pages.zone.day_from(text)
    if text and day is None:
        raise Refused(
            RejectReason.BAD_REQUEST, f"{text!r} is not a valid date. Use the format 2026-12-23."
        )
    return day


async def _form(visit: PageRequest) -> dict[str, str]:
    posted = await visit.request.post()
    form = {name: value for name, value in posted.items() if isinstance(value, str)}
    if not visit.pages.sessions.is_ours(visit.request.cookies.get(FORM, ""), form.get("mark", "")):
        raise Refused(RejectReason.FORBIDDEN, "This form did not come from this site.")
    return form


def _officer(visit: PageRequest) -> Officer:
    return officer_of(visit.viewer, compliance=visit.identity.compliance)


def _redirect(number: int) -> web.Response:
    return web.Response(status=303, headers={hdrs.LOCATION: f"/cases/{number}"})
