"""The pages on which an issuer creates units of its own asset, or redeems units that it holds."""

from collections.abc import Mapping
from secrets import token_hex
from typing import Final

from aiohttp import web
from msgspec import msgpack

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.payments.account_fields import resolve_account
from tallystick.services.books.payments.duplicate_check import choose_attempt_key
from tallystick.services.books.payments.form import ATTEMPTS_MAX, redirect_to_duplicate
from tallystick.services.books.payments.instructions import get_issuing_account, list_issued_assets
from tallystick.services.books.payments.signed_actions import (
    load_network_terms,
    render_signing_page,
)
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.browser_signatures import read_submit_form
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.database.queries.account_history import read_balances
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import AsOf, Balance, IndexedPayment
from tallystick.services.database.visibility import Viewer
from tallystick.wallet.core.instruction_builder import build_redeem_transaction
from tallystick.wallet.core.tx_builder import build_issue

_ISSUANCE_TAG: Final = Tag(b"tallystick/issuance-form")
_REDEMPTION_TAG: Final = Tag(b"tallystick/redemption-form")

PAGES: Final = PageTable(signs=True, log=None)


@PAGES.add("GET /issue")
async def show_issuance_form(page_request: PageRequest) -> web.StreamResponse:
    """Render the issuance form."""
    return await _render_issuance_form(page_request, {})


@PAGES.add("POST /issue")
async def prepare_issuance(page_request: PageRequest) -> web.StreamResponse:
    """Render the signing page, or redirect to the issuance if this form has already made it."""
    form = await read_submit_form(page_request)
    if "edit" in form:
        return await _render_issuance_form(page_request, form)
    page_request.template_values["entered"] = form
    terms = await load_network_terms(page_request)
    try:
        asset = await _parse_issued_asset(page_request, form)
        account = parse_account(form.get("account", "").strip())
        creditor = await resolve_account(page_request, form.get("creditor", ""))
        amount = normalize_typed_amount(
            form.get("amount", "").strip(), asset, terms.decimals(asset)
        )
        payment_id, existing_payment = await _choose_attempt(
            page_request, form, _ISSUANCE_TAG, account, (creditor, asset, amount)
        )
        draft = build_issue(
            terms,
            account=account,
            creditor=creditor,
            amount=amount,
            asset=asset,
            id=payment_id,
            now_ms=page_request.now_ms,
        )
    except Refused as error:
        return await _render_issuance_form(page_request, form, error.detail)
    if existing_payment is not None:
        return redirect_to_duplicate(existing_payment.place)
    return await render_signing_page(page_request, draft, "issue", legs=(), back="/issue")


async def _render_issuance_form(
    page_request: PageRequest, form: Mapping[str, str], error_message: str = ""
) -> web.Response:
    return page_request.render_page(
        "issue.html",
        None,
        400 if error_message else 200,
        form=form,
        codes=await page_request.run_query(list_issued_assets),
        account=(await page_request.run_query(get_issuing_account)).hex(),
        error_message=error_message,
        occasion=form.get("occasion") or token_hex(32),
    )


@PAGES.add("GET /redeem")
async def show_redemption_form(page_request: PageRequest) -> web.StreamResponse:
    """Render the redemption form, with the issuer's holdings."""
    return await _render_redemption_form(page_request, {})


@PAGES.add("POST /redeem")
async def prepare_redemption(page_request: PageRequest) -> web.StreamResponse:
    """Render the signing page, or redirect to the redemption if this form has already made it."""
    form = await read_submit_form(page_request)
    if "edit" in form:
        return await _render_redemption_form(page_request, form)
    page_request.template_values["entered"] = form
    terms = await load_network_terms(page_request)
    try:
        asset = await _parse_issued_asset(page_request, form)
        # The form names the account, so that a repeated submission finds the same id.
        if form.get("account"):
            account = parse_account(form["account"])
        else:
            account = await page_request.run_query(get_issuing_account)
        amount = normalize_typed_amount(
            form.get("amount", "").strip(), asset, terms.decimals(asset)
        )
        payment_id, existing_payment = await _choose_attempt(
            page_request, form, _REDEMPTION_TAG, account, (asset, amount)
        )
        draft = build_redeem_transaction(
            terms,
            account=account,
            amount=amount,
            asset=asset,
            id=payment_id,
            now_ms=page_request.now_ms,
        )
    except Refused as error:
        return await _render_redemption_form(page_request, form, error.detail)
    if existing_payment is not None:
        return redirect_to_duplicate(existing_payment.place)
    return await render_signing_page(page_request, draft, "redeem", legs=(), back="/redeem")


async def _render_redemption_form(
    page_request: PageRequest, form: Mapping[str, str], error_message: str = ""
) -> web.Response:
    as_of, codes, account, holdings = await page_request.run_query(_load_holdings)
    return page_request.render_page(
        "redeem.html",
        as_of,
        400 if error_message else 200,
        form_values=form,
        codes=codes,
        account=account.hex(),
        held=holdings,
        fault=error_message,
        occasion=form.get("occasion") or token_hex(32),
    )


def _load_holdings(
    snapshot: ReadSnapshot, viewer: Viewer
) -> tuple[AsOf, tuple[str, ...], AccountId, dict[str, Balance]]:
    """Return the assets of the viewer's bank, its issuing account, and the balances."""
    codes = list_issued_assets(snapshot, viewer)
    account = get_issuing_account(snapshot, viewer)
    if not codes:
        return snapshot.as_of, (), account, {}
    balances = read_balances(snapshot, viewer, account, snapshot.as_of.height)
    return snapshot.as_of, codes, account, {balance.asset.code: balance for balance in balances}


async def _parse_issued_asset(page_request: PageRequest, form: Mapping[str, str]) -> str:
    asset = form.get("asset", "")
    if asset not in await page_request.run_query(list_issued_assets):
        raise Refused(RejectReason.NOT_ISSUER, "Choose an asset that your bank issues.")
    return asset


async def _choose_attempt(
    page_request: PageRequest,
    form: Mapping[str, str],
    tag: Tag,
    account: AccountId,
    details: tuple[object, ...],
) -> tuple[PaymentId, IndexedPayment | None]:
    """Return the form's idempotency key, and the transaction that has already used it, if any."""
    nonce = form.get("occasion") or token_hex(32)
    ids = (
        PaymentId(tag.hash(msgpack.encode((nonce, *details, attempt))))
        for attempt in range(ATTEMPTS_MAX)
    )
    return await page_request.run_query(choose_attempt_key, account, ids)
