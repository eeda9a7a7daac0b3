"""The page on which officers release or seize the amounts that a case's hits have blocked."""

from collections.abc import Mapping, Sequence
from secrets import token_bytes
from typing import Final, NamedTuple

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import Subject
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.books.api.dependencies import run_query
from tallystick.services.books.compliance.cases.filters import parse_case_number
from tallystick.services.books.payments import control_signing
from tallystick.services.books.people.payee_directory import resolve_payee
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest, redirect
from tallystick.services.compliance.cases.actions import TEXT_MAX
from tallystick.services.compliance.cases.blocked_amount_queries import (
    BlockedAmount,
    list_case_blocked_amounts,
)
from tallystick.services.compliance.cases.queries import load_case_file
from tallystick.services.compliance.cases.seizures import (
    PlannedSeizure,
    SeizureAccounts,
    get_planned_seizure,
    plan_seizure,
)
from tallystick.services.compliance.cases.views import CaseFile
from tallystick.services.database.queries.bank_accounts import list_blocked_funds_accounts
from tallystick.services.database.queries.limit_findings import make_amount_formatter
from tallystick.services.database.queries.payee_names import with_payee_names
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.wallet.core import control_builder, hold_builder

_CHANGED_MESSAGE: Final = (
    "The amount or the decision on its hit has changed. Check the next step below."
)

PAGES: Final = PageTable(log=None)
"""These handlers write their own access log entries."""


class _AmountWithPlan(NamedTuple):
    blocked: BlockedAmount
    plan: PlannedSeizure | None


@PAGES.add("GET /cases/{number}/blocked")
async def show_blocked_amounts_page(page_request: PageRequest) -> web.StreamResponse:
    """Render a case's blocked amounts, each with its next step."""
    return await _render_amounts_page(page_request)


@PAGES.add("POST /cases/{number}/blocked", signs=True)
async def handle_blocked_amount_form(page_request: PageRequest) -> web.StreamResponse:
    """Prepare a seizure, or render the signing page of a release, an endorsement or a seizure."""
    officer = page_request.require_officer()
    form = await control_signing.read_bank_form(page_request)
    case, amounts = await page_request.run_query(
        lambda snapshot, _: _load_case_blocked_amounts(snapshot, page_request)
    )
    referenced_amounts = [
        amount
        for amount in amounts
        if amount.blocked.restriction.reference.hex() == form.get("reference")
    ]
    selected_amounts = (
        amount
        for amount in referenced_amounts
        if form.get("asset") in (None, amount.blocked.asset.code)
    )
    blocked_amount, plan = next(selected_amounts, (None, None))
    await _name_accounts(page_request, referenced_amounts)
    action = form.get("action")
    case_number = case.summary.number
    expected_step = "release" if action == "release" else "seize"
    try:
        if blocked_amount is None or blocked_amount.step != expected_step:
            return await _render_amounts_page(page_request, _CHANGED_MESSAGE)
        if action == "release":
            amounts_to_release = [amount.blocked for amount in referenced_amounts]
            return _render_release_page(
                page_request, amounts_to_release, parse_account(form.get("signer", "")), case_number
            )
        if action == "plan":
            accounts = await _parse_seizure_accounts(page_request, form)
            books, now_ms = page_request.books, page_request.now_ms
            await plan_seizure(
                books, officer, case_number, blocked_amount, accounts, form.get("text", ""), now_ms
            )
            return redirect(_page_path(case_number))
    except Refused as error:
        return await _render_amounts_page(page_request, error.detail, form)
    if plan is None or plan.failure:
        return await _render_amounts_page(page_request, _CHANGED_MESSAGE)
    return _render_seizure_page(page_request, blocked_amount, plan, case_number)


async def _parse_seizure_accounts(
    page_request: PageRequest, form: Mapping[str, str]
) -> SeizureAccounts:
    sender, cosigner = (parse_account(form.get(name, "")) for name in ("signer", "cosigner"))
    text = form.get("other_creditor", "").strip() or form.get("creditor", "").strip()
    creditor = await page_request.run_query(resolve_payee, text)
    return SeizureAccounts(sender, cosigner, creditor.account)


def _render_release_page(
    page_request: PageRequest,
    blocked_amounts: Sequence[BlockedAmount],
    signer: AccountId,
    case_number: int,
) -> web.Response:
    """Render the signing page that frees all amounts under one reference."""
    first_amount = blocked_amounts[0]
    draft = control_builder.build_restrict_transaction(
        page_request.terms,
        account=signer,
        holder=AccountId(first_amount.account),
        lift=RestrictionFlag.BLOCK_AMOUNT,
        reference=first_amount.restriction.reference,
        id=PaymentId(token_bytes(32)),
        now_ms=page_request.now_ms,
        valid_for_ms=page_request.valid_for_ms,
    )
    amount_texts = (
        make_amount_formatter(entry.asset)(entry.restriction.amount_minor)
        for entry in blocked_amounts
    )
    title = f"Release {' and '.join(amount_texts)}"
    effect = "The customer can spend the amount again. The declined payment is not repeated."
    facts = ("Account", first_amount.account), ("Effect", effect)
    return control_signing.render_sign_page(
        page_request, draft, title, facts, _page_path(case_number)
    )


def _render_seizure_page(
    page_request: PageRequest, blocked_amount: BlockedAmount, plan: PlannedSeizure, case_number: int
) -> web.Response:
    """Render the signing page for the signature that a seizure still lacks."""
    seizure = plan.transaction
    amount_text = make_amount_formatter(blocked_amount.asset)(seizure.amount_minor)
    facts: list[control_signing.Fact] = [("From", seizure.holder), ("To", seizure.creditor)]
    if plan.is_endorsed:
        facts.append(("Endorsed by", seizure.cosigner))
        return control_signing.render_sign_page(
            page_request, seizure, f"Seize {amount_text}", facts, _page_path(case_number)
        )
    endorsement = hold_builder.build_attest_transaction(
        page_request.terms,
        account=AccountId(seizure.cosigner),
        payment=plan.digest,
        subject=Subject.ENDORSEMENT,
        value=1,
        basis=ZERO,
        now_ms=page_request.now_ms,
        valid_for_ms=seizure.valid_until_ms - page_request.now_ms,
    )
    facts.append(("Digest of the seizure", plan.digest))
    title = f"Endorse the seizure of {amount_text}"
    return control_signing.render_sign_page(
        page_request, endorsement, title, facts, _page_path(case_number)
    )


async def _render_amounts_page(
    page_request: PageRequest, error_message: str = "", form_values: Mapping[str, str] | None = None
) -> web.Response:
    page_request.require_officer()
    case, amounts = await run_query(
        page_request.request,
        lambda snapshot: _load_case_blocked_amounts(with_payee_names(snapshot), page_request),
    )
    await page_request.record_view(_page_path(case.summary.number))
    blocked_accounts = await page_request.run_query(list_blocked_funds_accounts)
    await _name_accounts(page_request, amounts, *blocked_accounts)
    return page_request.render_page(
        "blocked_amounts.html",
        case.as_of,
        400 if error_message else 200,
        case=case,
        amounts=amounts,
        blocked_accounts=blocked_accounts,
        signers=await control_signing.list_signers(page_request),
        fault=error_message,
        typed=form_values or {},
        text_max=TEXT_MAX,
    )


async def _name_accounts(
    page_request: PageRequest, amounts: Sequence[_AmountWithPlan], *others: bytes
) -> None:
    accounts = [*others, *(amount.blocked.account for amount in amounts)]
    for seizure in (amount.plan.transaction for amount in amounts if amount.plan):
        accounts += seizure.account, seizure.cosigner, seizure.creditor
    await page_request.load_account_names(accounts)


def _load_case_blocked_amounts(
    snapshot: ReadSnapshot, page_request: PageRequest
) -> tuple[CaseFile, list[_AmountWithPlan]]:
    officer = page_request.require_officer()
    case_no = parse_case_number(page_request.request.match_info["number"])
    case = load_case_file(snapshot, officer, case_no)
    return case, [
        _AmountWithPlan(
            blocked, get_planned_seizure(snapshot, officer, case_no, blocked, page_request.now_ms)
        )
        for blocked in list_case_blocked_amounts(snapshot, officer.viewer, case)
    ]


def _page_path(case_number: int) -> str:
    return f"/cases/{case_number}/blocked"
