"""The page on which an issuer redeems (destroys) units of its own asset that it holds."""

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
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import AsOf, Balance
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.payments.duplicate_check import choose_attempt_key
from tallystick.services.books.payments.form import ATTEMPTS_MAX, redirect_to_duplicate
from tallystick.services.books.payments.instructions import get_issuing_account, list_issued_assets
from tallystick.services.books.payments.signed_actions import (
    load_network_terms,
    render_signing_page,
)
from tallystick.services.books.queries import read_balances
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.browser_signatures import read_submit_form
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core import instruction_builder as build

_FORM_TAG: Final = Tag(b"tallystick/redemption-form")


async def show_redemption_form(page_request: PageRequest) -> web.StreamResponse:
    """Render the redemption form, with the issuer's holdings."""
    return await _render_redemption_form(page_request, {})


async def prepare_redemption(page_request: PageRequest) -> web.StreamResponse:
    """Render the signing page, or redirect to the redemption if this form has already made it."""
    form = await read_submit_form(page_request)
    terms = await load_network_terms(page_request)
    asset = form.get("asset", "")
    nonce = form.get("occasion") or token_hex(32)
    try:
        if asset not in await page_request.run_query(list_issued_assets):
            raise Refused(RejectReason.NOT_ISSUER, "Choose an asset that your bank issues.")
        # The form names the account, so that a repeated submission finds the same id.
        if form.get("account"):
            account = parse_account(form["account"])
        else:
            account = await page_request.run_query(get_issuing_account)
        amount_text = form.get("amount", "").strip()
        amount = normalize_typed_amount(amount_text, asset, terms.decimals(asset))
        ids = (
            PaymentId(_FORM_TAG.hash(msgpack.encode((nonce, asset, amount, attempt))))
            for attempt in range(ATTEMPTS_MAX)
        )
        payment_id, existing_payment = await page_request.run_query(
            choose_attempt_key, account, ids
        )
        draft = build.build_redeem_transaction(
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
        said=form,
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
