"""Pages for paying a payment request: a plain payment, an authorization or a split.

The payer sees the payee's identity as signed by the payee's bank. `request_form` creates requests.

Requests are sent in form bodies, never in URLs, to keep them out of logs. Each attempt's
idempotency key is derived from the request and the payer, so two tabs sign the same key and the
ledger pays only once. `payment_form` handles signing and submission, and `PaymentRequest` defines
the format.
"""

from dataclasses import dataclass
from secrets import token_bytes

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, Instruction, Transfer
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
from tallystick.wallet.core import instruction_builder, tx_builder
from tallystick.wallet.core.payment_request import (
    ENDED,
    PaymentRequest,
    PaymentRequest2,
    amount_to_pay,
    check_request,
    legs_for,
)
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import Denied, Unreachable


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
        transfer = _payment(terms, request, account, minor, id_, visit.now_ms)
    except (Refused, ValueError) as refused:
        return await _shown(
            visit, text, getattr(refused, "detail", "The form data is invalid."), payer
        )
    wish = PaymentFormInput(payer, request.payee.hex(), amount, request.asset, occasion=named.hex())
    return sign_page(visit, terms, wish, transfer, asked)


def _payment(
    terms: Terms,
    request: PaymentRequest,
    account: AccountId,
    minor: int,
    id_: PaymentId,
    now_ms: int,
) -> Transfer | Instruction:
    """Build the unsigned payment. Only an authorization can settle after the request expires."""
    valid_for_ms = min(VALID_MS, terms.max_validity_ms)
    if request.form == 1:
        return tx_builder.transfer(
            terms,
            account=account,
            creditor=request.payee,
            amount=terms.text(minor, request.asset),
            asset=request.asset,
            id=id_,
            now_ms=now_ms,
            valid_for_ms=valid_for_ms,
            settle_by_ms=request.until_ms,
            payload_root=request.commitment,
        )
    is_manual = request.capture == "manual"
    lasts_ms = min(request.until_ms - now_ms, bounds.PENDING_MS_MAX)
    return instruction_builder.instruction(
        terms,
        legs_for(request, account, minor),
        account=account,
        id=id_,
        now_ms=now_ms,
        valid_for_ms=min(valid_for_ms, lasts_ms),
        settle_by_ms=now_ms + (request.capture_within_s * 1_000 if is_manual else lasts_ms),
        request=request.commitment,
        capturer=request.payee if is_manual else NO_ACCOUNT,
    )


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
    bank = check_request(request, genesis, terms.chain, visit.now_ms).name
    minor = request.amount_minor
    return DisplayedRequest(request, bank, terms.text(minor, request.asset) if minor else "")


async def _confirm(visit: PageRequest, request: PaymentRequest) -> None:
    """Raise `Refused` unless the payee credential is signed with the current keys of the payee's
    bank, and a split with a current key of the payee.
    """
    try:
        nodes, token = visit.request.app[PAYING], visit.identity.token
        await nodes.check_badge(request.badge, token)
        if isinstance(request, PaymentRequest2) and request.split:
            await nodes.check_split(request, token)
    except (Unreachable, Denied) as error:
        detail = f"The payee cannot be verified right now. {error.sentence}"
        raise Refused(RejectReason.NOT_READY, detail) from None
