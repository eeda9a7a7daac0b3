"""The customer search, and each customer's page with its freeze form."""

from asyncio import to_thread
from collections.abc import Mapping
from re import fullmatch
from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import Refused, bad_field_error, bad_request_error
from tallystick.network.wire.money import asset_decimals
from tallystick.services.books.compliance.cases.flow_diagram import build_flow_diagram
from tallystick.services.books.payments.control_signing import list_signers
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest, redirect
from tallystick.services.compliance.cases.actions import TEXT_MAX, require_text
from tallystick.services.compliance.cases.customer_freezes import freeze_customer
from tallystick.services.compliance.cases.customer_queries import (
    PAGE_SIZE,
    SUMMED_MAX,
    load_customer_file,
    require_customer,
    search_customers,
)
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.views import OUTCOME_NAMES
from tallystick.services.compliance.screening.freeze_scope import list_holder_ledger_accounts
from tallystick.services.personal_data.authors import pseudonymize_subject
from tallystick.services.personal_data.holdings import END_MS
from tallystick.services.personal_data.vault import PersonId
from tallystick.services.sql.connections import require_primary

PAGES: Final = PageTable(log=None)
"""These handlers write their own access log entries, and show nothing if that fails."""


@PAGES.add("GET /customers")
async def show_customers_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the customers that match a search, or the recently active ones."""
    officer, text = page_request.require_officer(), page_request.query_parameter("q")
    as_of, customers = await page_request.run_query(
        lambda snapshot, _: (
            snapshot.as_of,
            search_customers(snapshot, officer, text, in_part=True),
        )
    )
    await page_request.record_view("/customers", text)
    return page_request.render_page(
        "customers.html", as_of, customers=customers, text=text, page_size=PAGE_SIZE, poll=None
    )


@PAGES.add("GET /customers/{customer}")
async def show_customer_page(page_request: PageRequest) -> web.StreamResponse:
    """Render one customer."""
    return await _render_customer(page_request)


async def _render_customer(
    page_request: PageRequest, error_message: str = "", form: Mapping[str, str] | None = None
) -> web.Response:
    officer, key = page_request.require_officer(), _parse_key(page_request)
    cursor, before = (END_MS, 0), page_request.query_parameter("before")
    if match := fullmatch(r"([0-9]{1,15})-([0-9]{1,6})", before):
        cursor = int(match[1]), int(match[2])
    elif before:
        raise bad_request_error("This link to older payments is invalid. Open the customer again.")
    terms = officer, key, cursor, page_request.now_ms
    with require_primary():  # only it can show that a freeze is in force
        record = await page_request.run_query(
            lambda snapshot, _: load_customer_file(snapshot, *terms)
        )
    await page_request.record_view(f"/customers/{record.named.id.hex()}", before)
    return page_request.render_page(
        "customer.html",
        record.as_of,
        400 if error_message else 200,
        record=record,
        before=before,
        signers=await list_signers(page_request) if record.accounts else (),
        typed=form or {},
        fault=error_message,
        summed_max=SUMMED_MAX,
        draw=build_flow_diagram,
        decimals=asset_decimals,
        exponents=page_request.terms.exponents,
        outcomes=OUTCOME_NAMES,
        text_max=TEXT_MAX,
        at_ms=page_request.now_ms,
        poll=None,
    )


@PAGES.add("POST /customers/{customer}")
async def freeze_hub_customer(page_request: PageRequest) -> web.StreamResponse:
    """Freeze a numbered customer or a hub's account, and open the case that can lift it."""
    officer, key, books = (
        page_request.require_officer(),
        _parse_key(page_request),
        page_request.books,
    )
    form = await page_request.read_form()
    named, customer = await books.run_query(require_customer, officer.bank, key)
    if customer.accounts and not customer.id:
        raise bad_field_error(
            "This customer has a ledger account, so a reviewer must sign the freeze."
        )
    target = books.keys, officer.bank, PersonId(customer.id or key)
    covered = await books.database.read(list_holder_ledger_accounts, *target, page_request.now_ms)
    if (customer.accounts or covered) and not page_request.identity.token:
        raise bad_field_error("Freezing a customer's ledger accounts requires the scope submit.")
    try:
        reason = require_text(form.get("text", ""), "a reason for the freeze")
    except Refused as error:
        return await _render_customer(page_request, error.detail, form)
    author = await to_thread(pseudonymize_subject, books.keys, officer.name)
    await books.database.write_durably(
        freeze_customer,
        *target,
        name=named.name,
        author=author,
        reason=reason,
        now_ms=page_request.now_ms,
    )
    await file_alerts(books, page_request.now_ms, batches_max=1)
    return redirect(f"/customers/{key.hex()}")


def _parse_key(page_request: PageRequest) -> bytes:
    text = page_request.request.match_info["customer"]
    return bytes.fromhex(text) if fullmatch(r"[0-9a-f]{32}|[0-9a-f]{40}", text) else b""
