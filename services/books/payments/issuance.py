"""The page on which an issuer creates units of its own asset and credits them to an account."""

from collections.abc import Mapping
from secrets import token_hex
from typing import Final

from aiohttp import web
from msgspec import msgpack

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.payments.duplicate_check import choose_attempt_key
from tallystick.services.books.payments.form import ATTEMPTS_MAX, redirect_to_duplicate
from tallystick.services.books.payments.instructions import get_issuing_account, list_issued_assets
from tallystick.services.books.payments.signed_actions import (
    load_network_terms,
    render_signing_page,
)
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.browser_signatures import read_submit_form
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core.tx_builder import build_issue

_FORM_TAG: Final = Tag(b"tallystick/issuance-form")


async def show_issuance_form(page_request: PageRequest) -> web.StreamResponse:
    """Render the issuance form."""
    return await _render_issuance_form(page_request, {})


async def prepare_issuance(page_request: PageRequest) -> web.StreamResponse:
    """Render the signing page, or redirect to the issuance if this form has already made it."""
    form = await read_submit_form(page_request)
    terms = await load_network_terms(page_request)
    asset = form.get("asset", "")
    nonce = form.get("occasion") or token_hex(32)
    try:
        if asset not in await page_request.run_query(list_issued_assets):
            raise Refused(RejectReason.NOT_ISSUER, "Choose an asset that your bank issues.")
        account = parse_account(form.get("account", "").strip())
        creditor = parse_account(form.get("creditor", "").strip())
        amount_text = form.get("amount", "").strip()
        amount = normalize_typed_amount(amount_text, asset, terms.decimals(asset))
        ids = (
            PaymentId(_FORM_TAG.hash(msgpack.encode((nonce, creditor, asset, amount, attempt))))
            for attempt in range(ATTEMPTS_MAX)
        )
        payment_id, existing_payment = await page_request.run_query(
            choose_attempt_key, account, ids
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
        return await _render_issuance_form(
            page_request, form, error.detail or error.reason.sentence
        )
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
