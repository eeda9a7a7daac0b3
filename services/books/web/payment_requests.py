"""Pages for paying a payment request and for creating one.

The payer sees the payee's identity as signed by the payee's bank. The payee gets the request as
text, a link and a QR code.

Requests are sent in form bodies, never in URLs, to keep them out of logs. Each attempt's
idempotency key is derived from the request and the payer, so two tabs sign the same key and the
ledger pays only once. `payment_form` handles signing and submission, and `PaymentRequest` defines
the format.
"""

from contextlib import suppress
from dataclasses import dataclass
from secrets import token_bytes
from typing import Final

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries import asset_codes
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.browser_signatures import read_submit_form
from tallystick.services.books.web.duplicate_check import next_attempt
from tallystick.services.books.web.payment_form import (
    ATTEMPTS_MAX,
    NOT_PAID_TITLE,
    PAYING,
    VALID_MS,
    FormError,
    PaymentFormInput,
    payment_form_options,
    redirect_to_duplicate,
    sign_page,
)
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.payee_credential import Badge, check_badge
from tallystick.wallet.core.payment_request import (
    ENDED,
    PaymentRequest,
    amount_to_pay,
    check_reference,
    check_request,
)
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import Denied, Unreachable

DAYS_MAX: Final = 3_650
DAY_S: Final = 86_400


@dataclass(frozen=True, slots=True)
class DisplayedRequest:
    """A payment request prepared for display."""

    request: PaymentRequest
    bank: str
    amount: str
    """The formatted amount, or "" if the payer chooses it."""


async def show(visit: PageRequest) -> web.StreamResponse:
    """Render a payment request, with a form for choosing the account to pay from."""
    said = await read_submit_form(visit)
    return await _shown(visit, said.get("request", ""))


async def prepare(visit: PageRequest) -> web.StreamResponse:
    """Render the signing page for a payment request, or redirect to the payment if it was already
    made.
    """
    said = await read_submit_form(visit)
    text, payer = said.get("request", ""), said.get("payer", "").strip()
    try:
        terms = Terms.of(visit.pages.books.genesis).with_assets(await visit.ask(asset_codes))
        asked = _read(visit, terms, text)
        request, account = asked.request, parse_account(payer)
        minor = amount_to_pay(request, _amount(terms, said, request.asset), terms.exponents)
        # If the request allows multiple payments, the form's id identifies this one, so a double
        # click pays once.
        named = bytes.fromhex(said.get("occasion", "")) if request.several else b""
        ids = (request.attempt(account, number, named) for number in range(ATTEMPTS_MAX))
        id_, made = await visit.ask(next_attempt, account, ids)
        if made is not None:
            return redirect_to_duplicate(made.place)
        await _confirm(visit, request)
        if visit.now_ms >= request.until_ms:
            raise Refused(RejectReason.SETTLE_BY_PASSED, ENDED)
        amount = terms.text(minor, request.asset)
        transfer = tx_builder.transfer(
            terms,
            account=account,
            creditor=request.payee,
            amount=amount,
            asset=request.asset,
            id=id_,
            now_ms=visit.now_ms,
            valid_for_ms=min(VALID_MS, terms.max_validity_ms),
            settle_by_ms=request.until_ms,
            payload_root=request.commitment,
        )
    except (Refused, ValueError) as refused:
        return await _shown(
            visit, text, getattr(refused, "detail", "The form data is invalid."), payer
        )
    wish = PaymentFormInput(payer, request.payee.hex(), amount, request.asset, occasion=named.hex())
    return sign_page(visit, terms, wish, transfer, asked)


def _amount(terms: Terms, said: dict[str, str], asset: str) -> str | None:
    """Return the form's amount normalized to the format `1250.75`, or None if it is blank."""
    typed = said.get("amount", "").strip()
    return normalize_typed_amount(typed, asset, terms.decimals(asset)) if typed else None


async def _shown(visit: PageRequest, text: str, fault: str = "", payer: str = "") -> web.Response:
    as_of, accounts, assets = await visit.ask(payment_form_options)
    asked = None
    if text:
        try:
            read = _read(visit, Terms.of(visit.pages.books.genesis).with_assets(assets), text)
            await _confirm(visit, read.request)
            asked = read
        except Refused as refused:
            fault = refused.detail
    return visit.page(
        "asked.html",
        as_of,
        400 if fault else 200,
        asked=asked,
        accounts=accounts,
        payer=payer,
        occasion=token_bytes(32).hex(),
        fault=FormError(NOT_PAID_TITLE, fault) if fault else None,
    )


def _read(visit: PageRequest, terms: Terms, text: str) -> DisplayedRequest:
    """Parse a payment request for display. Raise `Refused` if it is invalid.

    This does not verify the payee credential. Call `_confirm` before showing or signing any of the
    request.
    """
    genesis = visit.pages.books.genesis
    request = PaymentRequest.read(text)
    if request.form != 1:
        detail = "This request is for an authorization or a split. Pay it with `tallystick pay`."
        raise Refused(RejectReason.BAD_FIELD, detail)
    bank = check_request(request, genesis, terms.chain, visit.now_ms).name
    minor = request.amount_minor
    return DisplayedRequest(request, bank, terms.text(minor, request.asset) if minor else "")


async def _confirm(visit: PageRequest, request: PaymentRequest) -> None:
    """Raise `Refused` unless the payee credential is signed with the current keys of the payee's
    bank.
    """
    try:
        await visit.request.app[PAYING].check_badge(request.badge, visit.identity.token)
    except (Unreachable, Denied) as error:
        detail = f"The payee cannot be verified right now. {error.sentence}"
        raise Refused(RejectReason.NOT_READY, detail) from None


async def new_request_form(visit: PageRequest) -> web.StreamResponse:
    """Render the form for creating a payment request."""
    return await _render_request_form(visit, {})


async def make(visit: PageRequest) -> web.StreamResponse:
    """Create a payment request and show it as text, a link and a QR code. The request is not
    stored.
    """
    said = await read_submit_form(visit)
    try:
        made = _request_from_form(visit, await visit.ask(asset_codes), said)
        with suppress(Unreachable, Denied):  # the payer verifies the credential anyway
            await visit.request.app[PAYING].check_badge(made.badge, visit.identity.token)
    except Refused as refused:
        return await _render_request_form(visit, said, refused.detail)
    origin = f"https://{visit.request.host}"
    return await _render_request_form(
        visit, said, made=made, link=made.link(origin), picture=made.svg(origin)
    )


def _request_from_form(
    visit: PageRequest, assets: tuple[str, ...], said: dict[str, str]
) -> PaymentRequest:
    genesis = visit.pages.books.genesis
    terms = Terms.of(genesis).with_assets(assets)
    badge = Badge.read(said.get("badge", ""))
    check_badge(badge, genesis, visit.now_ms)
    days = said.get("days", "").strip()
    if not (days.isascii() and days.isdecimal() and len(days) <= 5 and 1 <= int(days) <= DAYS_MAX):
        raise Refused(RejectReason.BAD_FIELD, f"Enter a validity period of 1 to {DAYS_MAX} days.")
    asset, now_s = terms.known_asset(said.get("asset", "")), visit.now_ms // 1_000
    amount = _amount(terms, said, asset)
    return PaymentRequest(
        1,
        terms.chain,
        badge,
        asset,
        terms.minor(amount, asset) if amount else 0,
        "several" in said,
        now_s,
        min(now_s + int(days) * DAY_S, badge.until_s),
        token_bytes(16),
        check_reference(said.get("reference", "").strip()),
    )


async def _render_request_form(
    visit: PageRequest, said: dict[str, str], fault: str = "", **made: object
) -> web.Response:
    as_of, _, assets = await visit.ask(payment_form_options)
    made = {"made": None} | made
    return visit.page(
        "ask.html", as_of, 400 if fault else 200, said=said, assets=assets, fault=fault, **made
    )
