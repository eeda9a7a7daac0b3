"""The list of open hits, and the page on which an officer reviews and decides a batch of them."""

import json
from collections.abc import Mapping, Sequence
from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.compliance.cases.filters import parse_hit_page
from tallystick.services.books.compliance.cases.pages import load_current_payments
from tallystick.services.books.compliance.page_filters import get_nonempty_fields
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest, redirect
from tallystick.services.compliance.cases import hit_batches
from tallystick.services.compliance.cases.actions import DECISION_ACTIONS, TEXT_MAX, CaseAction
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.hit_queue import SORTED_MAX, HitOrder, list_open_hits
from tallystick.services.compliance.cases.officers import is_reviewer
from tallystick.services.compliance.screening.signed_log import SignatureRequired
from tallystick.services.database.visibility import Officer
from tallystick.wallet.core.screening_statements import build_statement_typed_data

_ORDER_NAMES: Final = {
    HitOrder.OLDEST: "Oldest",
    HitOrder.WEAKEST: "Lowest score",
    HitOrder.STRONGEST: "Highest score",
    HitOrder.NAME: "Name",
    HitOrder.ENTRY: "List entry",
}
_CHECKBOX_PREFIX: Final = "hit-"

PAGES: Final = PageTable(log=None)
"""These handlers write their own access log entries."""


@PAGES.add("GET /hits")
async def show_hits_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the bank's open hits, or the batch that the parameter `hits` names."""
    officer = page_request.require_officer()
    if not (ids := page_request.query_parameter("hits").split()):
        return await _render_queue(page_request, officer)
    try:
        return await _render_batch(page_request, officer, ids, {})
    except Refused as error:
        if error.reason is not RejectReason.BAD_FIELD:
            raise
        return await _render_queue(page_request, officer, error.detail)


@PAGES.add("POST /hits")
async def review_or_decide_hits(page_request: PageRequest) -> web.StreamResponse:
    """Show the selected hits in full, or apply the decision that the officer has made there."""
    officer, form = page_request.require_officer(), await page_request.read_form()
    checked = [
        name.removeprefix(_CHECKBOX_PREFIX) for name in form if name.startswith(_CHECKBOX_PREFIX)
    ]
    ids = form.get("hits", "").split() or checked
    try:
        action, has_reason = form.get("action"), form.get("text", "").strip()
        if action not in (CaseAction.CLEAR_HIT, CaseAction.CONFIRM_HIT) or not has_reason:
            return await _render_batch(page_request, officer, ids, form)
        decision = hit_batches.BatchDecision(
            ids, action == CaseAction.CLEAR_HIT, form.get("text", ""), form.get("signature", "")
        )
        await hit_batches.decide_batch(page_request.books, officer, decision, page_request.now_ms)
    except SignatureRequired as required:
        return await _render_batch(page_request, officer, ids, form, required.statement)
    except Refused as error:
        if error.reason not in (RejectReason.BAD_FIELD, RejectReason.FORBIDDEN):
            raise
        if form.get("action") in DECISION_ACTIONS:
            await page_request.record_refusal(form["action"])
        return await _render_queue(page_request, officer, error.detail, ids)
    return redirect("/hits")


async def _render_queue(
    page_request: PageRequest,
    officer: Officer,
    error_message: str = "",
    selected: Sequence[str] = (),
) -> web.Response:
    books = page_request.books
    order, offset = parse_hit_page(get_nonempty_fields(page_request, "sort", "offset"))
    await file_alerts(books, page_request.now_ms, batches_max=1)
    await page_request.record_view("/hits", page_request.request.query_string)
    return page_request.render_page(
        "hits.html",
        await page_request.run_query(lambda snapshot, _: snapshot.as_of),
        400 if error_message else 200,
        queue=await books.database.read(list_open_hits, books.keys, officer.bank, order, offset),
        batches=await page_request.run_query(
            lambda snapshot, _: hit_batches.describe_waiting_batches(snapshot, officer)
        ),
        orders=_ORDER_NAMES,
        order=order,
        offset=offset,
        sorted_max=SORTED_MAX,
        selected=selected,
        selects_all=page_request.query_parameter("select") == "all",
        fault=error_message,
    )


async def _render_batch(
    page_request: PageRequest,
    officer: Officer,
    ids: Sequence[str],
    form: Mapping[str, str],
    statement: str = "",
) -> web.Response:
    """Show every hit above the form that decides them, or that signs `statement`."""
    batch = await page_request.run_query(
        lambda snapshot, _: hit_batches.load_batch_details(snapshot, officer, ids)
    )
    alerts = [alert for hit in batch.hits for alert in hit.alerts]
    await page_request.record_view("/hits")
    return page_request.render_page(
        "hit_batch.html",
        await page_request.run_query(lambda snapshot, _: snapshot.as_of),
        400 if "text" in form and not form["text"].strip() else 200,
        batch=batch,
        has_signed=batch.waiting and is_reviewer(officer.name, batch.waiting.signed_by),
        current_payments=await page_request.run_query(load_current_payments, alerts),
        ids=" ".join(ids),
        reason=form.get("text", ""),
        text_max=TEXT_MAX,
        statement=statement,
        typed=json.dumps(build_statement_typed_data(statement)) if statement else form,
        chain=hex(page_request.terms.chain),
    )
