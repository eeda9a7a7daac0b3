"""Payment form: the user enters a payment, reviews it and signs it with a browser wallet (EIP-712).

The key never leaves the wallet, which displays the fields being signed. The payment is submitted
with the user's sign-in token, so nodes know who submitted it. While the outcome is unknown, the
page must never say that nothing was paid, because the user would pay again. The `wallet` package
tracks the payment to its final outcome.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from secrets import token_bytes
from typing import Final, Protocol

import structlog
from aiohttp import hdrs, web
from msgspec import json, msgpack, structs

from tallystick.network.card_numbers import fault_of, holds_card_number
from tallystick.network.proofs.payment_details import id_of, is_reference, parse_account
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.eip712 import Digester, Domain, typed_data
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Priority, Transfer
from tallystick.network.wire.transactions.codec import encode
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.services.books.cursor import Place
from tallystick.services.books.payee_directory import resolve_payee
from tallystick.services.books.queries import accounts_of, asset_codes
from tallystick.services.books.queries.instructions import issued_assets
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store import payment_references
from tallystick.services.books.view_models import AsOf, KnownAccount, KnownPayment, Party
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.browser_signatures import (
    json_safe_typed_data,
    read_submit_form,
    signed_by_wallet,
)
from tallystick.services.books.web.duplicate_check import (
    next_attempt,
    payment_page_url,
    payment_with_key,
)
from tallystick.services.books.web.queue_option import build_queued_payment
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.outcomes import Expired, Outcome
from tallystick.wallet.core.payee_credential import Badge
from tallystick.wallet.core.payment_request import PaymentRequest2
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import OutcomeUnknown, WalletError

OFFERED_MAX: Final = 50
"""Maximum number of accounts in the payer drop-down. With more accounts, the user types the id."""
VALID_MS: Final = 600_000
"""Validity period of a payment. Long enough to review it and find a hardware wallet."""
ATTEMPTS_MAX: Final = 1_000
"""Maximum attempts at one payment from one form. Each attempt looks up all earlier rejected
ones.
"""
_FORM: Final = Tag(b"tallystick/payment-form")
_KINDS: Final[tuple[type[Transfer | Instruction], ...]] = Transfer, Instruction

log = structlog.get_logger("tallystick.books.pages")


class TransactionSubmitter(Protocol):
    """Interface through which the web pages submit transactions to the nodes and query them."""

    async def send(self, signed: Signed, token: str) -> Outcome:
        """Submit a signed transaction and return its verified outcome. Raises `WalletError` on
        failure.
        """
        ...

    async def check_badge(self, badge: Badge, token: str) -> None:
        """Verify a payee credential against its bank's current keys. Raises `NotSent` if it is
        invalid, or another `WalletError` if the keys cannot be fetched.
        """
        ...

    async def check_split(self, request: PaymentRequest2, token: str) -> None:
        """Verify that a current key of the payee signed a split. Raises as `check_badge` does."""
        ...

    async def reviewers(self, bank: int, token: str) -> Sequence[bytes]:
        """Return the bank's appointed reviewers. Raises `WalletError` or `TimeoutError`."""
        ...


PAYING: Final[web.AppKey[TransactionSubmitter]] = web.AppKey("paying", TransactionSubmitter)


@dataclass(frozen=True, slots=True)
class PaymentFormInput:
    """The values entered in the payment form."""

    payer: str = ""
    payee: str = ""
    amount: str = ""
    asset: str = ""
    id: str = ""
    occasion: str = ""
    """Random identifier of this instance of the form, as 64 hex digits."""
    priority: str = ""
    """The priority with which the payment may be queued, or empty if it may not."""


@dataclass(frozen=True, slots=True)
class FormError:
    """An error shown above the payment form."""

    title: str
    sentence: str


NOT_PAID_TITLE: Final = "No payment was made by this attempt."
"""Error title for a payment that was never submitted or has expired."""
NOT_ACCEPTED_TITLE: Final = "The network did not accept this payment."
"""Error title for a payment that was submitted. The form keeps its idempotency key, so a retry
cannot pay twice.
"""


async def form(visit: PageRequest) -> web.StreamResponse:
    """Render the payment form, filled in from the query string."""
    names = ("payer", "payee", "amount", "asset", "priority")
    values = PaymentFormInput(**{name: visit.field(name) for name in names})
    return await _form(visit, values, occasion=visit.field("occasion"))


async def prepare(visit: PageRequest) -> web.StreamResponse:
    """Validate the payment form and render the signing page.

    Redirect to the existing payment if this is a duplicate. Show the form again if a field is
    invalid.
    """
    said = await read_submit_form(visit)
    wish = PaymentFormInput(*(said.get(name, "").strip() for name in PaymentFormInput.__slots__))
    genesis = visit.pages.books.genesis
    terms = Terms.of(genesis).with_assets(await visit.ask(asset_codes))
    try:
        payee = await visit.ask(resolve_payee, wish.payee) if wish.payee else None
        if payee is not None:
            wish = replace(wish, payee=payee.account.hex())
        transfer = _transfer(terms, wish, visit.now_ms)
        id_, made = await visit.ask(_find_duplicate, transfer, wish)
        draft: Transfer | Instruction = structs.replace(transfer, id=id_)
        if wish.priority and made is None:
            draft = await visit.ask(
                build_queued_payment,
                terms,
                structs.replace(transfer, id=id_),
                wish.priority,
                visit.now_ms,
            )
    except Refused as refused:
        fault = FormError(NOT_PAID_TITLE, refused.detail)
        return await _form(visit, wish, fault, 400, wish.occasion)
    if made is not None:
        return redirect_to_duplicate(made.place)
    if holds_card_number(wish.id):
        sentence = fault_of(wish.id, "a reference")
        return await _form(visit, replace(wish, id=""), FormError(NOT_PAID_TITLE, sentence), 400)
    return sign_page(visit, terms, wish, draft, payee=payee)


def redirect_to_duplicate(place: Place) -> web.Response:
    """Redirect to an existing payment's page, which then shows a duplicate notice."""
    return web.Response(status=303, headers={hdrs.LOCATION: payment_page_url(place, before=True)})


def sign_page(
    visit: PageRequest,
    terms: Terms,
    wish: PaymentFormInput,
    transfer: Transfer | Instruction,
    asked: object | None = None,
    payee: Party | None = None,
) -> web.Response:
    """Render the page on which the user reviews and signs a payment.

    `asked` is the payment request being paid, if any. `payee` holds what the user's bank knows
    about the payee.
    """
    hash_ = genesis_hash(visit.pages.books.genesis)
    domain = Domain(chain_of(hash_), hash_)
    signed_values = _input_of(terms, transfer)
    return visit.page(
        "sign.html",
        wish=wish,
        asked=asked,
        payee=payee,
        amount=signed_values.amount,
        priority=signed_values.priority,
        queued=transfer if signed_values.priority else None,
        transaction=encode(transfer).hex(),
        typed=json.encode(json_safe_typed_data(typed_data(domain, transfer))).decode(),
        chain=hex(domain.chain),
        until_ms=transfer.valid_until_ms,
        id=transfer.id.hex(),
    )


async def send(visit: PageRequest) -> web.StreamResponse:
    """Submit the signed payment and redirect to its page once it has a receipt.

    If the outcome is unknown, render a page from which the user can resubmit the same transaction.
    """
    said = await read_submit_form(visit)
    genesis = visit.pages.books.genesis
    domain = Domain(chain_of(genesis_hash(genesis)), genesis_hash(genesis))
    try:
        transfer, signed = signed_by_wallet(said, _KINDS, Digester(domain))
    except Refused as refused:
        return await _render_retry(
            visit, PaymentFormInput(), said, FormError(NOT_PAID_TITLE, refused.detail)
        )
    wish = _input_of(Terms.of(genesis), transfer)
    await _note_reference(visit, transfer, said.get("reference", ""))
    try:
        outcome = await visit.request.app[PAYING].send(signed, visit.identity.token)
    except OutcomeUnknown as unknown:
        return _render_outcome_unknown(visit, wish, transfer, said, unknown.sentence)
    except WalletError as error:
        if "again" in said:  # the first submission may have been accepted
            return _render_outcome_unknown(visit, wish, transfer, said, error.sentence)
        hint = "" if error.reference is None else error.hint
        return await _render_retry(
            visit, wish, said, FormError(NOT_ACCEPTED_TITLE, f"{error.sentence} {hint}".strip())
        )
    except Exception:  # the payment may have been sent despite the error
        log.exception("unexpected error while submitting a payment")
        return _render_outcome_unknown(
            visit, wish, transfer, said, "An internal error occurred; see the books service's log."
        )
    receipt = getattr(outcome, "receipt", None)
    if receipt is None:
        if isinstance(outcome, Expired):
            return await _render_retry(visit, wish, said, FormError(NOT_PAID_TITLE, _EXPIRED))
        return _render_outcome_unknown(visit, wish, transfer, said, str(outcome))
    place = Place(receipt.outcome.height, receipt.outcome.index)
    repeated = getattr(outcome, "settled_before", False) or getattr(
        outcome, "rejected_before", False
    )
    # "Check again" is not a duplicate payment
    page = payment_page_url(place, before=repeated and "again" not in said)
    return web.Response(status=303, headers={hdrs.LOCATION: page})


def _input_of(terms: Terms, payment: Transfer | Instruction) -> PaymentFormInput:
    """Return the form values that describe a payment. A split has its total and no payee."""
    priority = ""
    if isinstance(payment, Transfer):
        payee, asset, minor = payment.creditor.hex(), payment.asset, payment.amount_minor
    else:
        first = payment.legs[0]
        payee = first.creditor.hex() if len(payment.legs) == 1 else ""
        asset, minor = first.asset, payment.totals().get(first.asset, 0)
        if payment.options & InstructionOption.MAY_QUEUE:
            priority = Priority(payment.priority).name.lower()
    amount = terms.text(minor, asset)
    return PaymentFormInput(
        payment.account.hex(), payee, amount, asset, payment.id.hex(), priority=priority
    )


async def _note_reference(
    visit: PageRequest, transfer: Transfer | Instruction, reference: str
) -> None:
    """Save the payment's reference so that lists can show it; the ledger stores only its hash. A
    failure does not block the payment.
    """
    if not is_reference(reference) or id_of(reference) != transfer.id:
        return
    try:
        await visit.ask(require_readable_account, transfer.account)
        named = [((bytes(transfer.account), bytes(transfer.id)), reference)]
        books = visit.pages.books
        await books.database.keep(
            payment_references.store_references, books.keys, named, visit.now_ms
        )
    except (Refused, OperationalError) as error:
        log.warning("could not save the payment reference", why=str(error))


_REFERENCE_IN_USE: Final = (
    "This reference is already used by payment {}. Enter a different reference."
)
_EXPIRED: Final = (
    "The payment expired before the network accepted it and can no longer settle. You can safely "
    "pay again."
)


def _render_outcome_unknown(
    visit: PageRequest,
    wish: PaymentFormInput,
    transfer: Transfer | Instruction,
    said: dict[str, str],
    why: str,
) -> web.Response:
    """Render the page for a payment whose outcome is unknown, with a button to check again."""
    return visit.page(
        "pay_open.html",
        status=202,
        wish=wish,
        why=why,
        until_ms=transfer.valid_until_ms,
        transaction=said["transaction"],
        signature=said["signature"],
        request_text=said.get("request", ""),
        occasion=said.get("occasion", ""),
    )


async def _render_retry(
    visit: PageRequest, wish: PaymentFormInput, said: dict[str, str], fault: FormError
) -> web.Response:
    """Render the page on which the user can retry a failed payment.

    A payment for a payment request is retried with that request attached, because a plain payment
    would not identify the payee's order.
    """
    if not said.get("request"):
        return await _form(visit, wish, fault, 400)
    return visit.page(
        "asked_again.html",
        status=400,
        wish=wish,
        fault=fault,
        request_text=said["request"],
        occasion=said.get("occasion", ""),
    )


async def _form(
    visit: PageRequest,
    wish: PaymentFormInput,
    fault: FormError | None = None,
    status: int = 200,
    occasion: str = "",
) -> web.Response:
    as_of, accounts, assets = await visit.ask(payment_form_options)
    return visit.page(
        "pay.html",
        as_of,
        status,
        wish=wish,
        accounts=accounts,
        assets=assets,
        is_issuer=bool(await visit.ask(issued_assets)),
        fault=fault,
        occasion=occasion or token_bytes(32).hex(),
        can_queue=visit.viewer.staff_bank is not None,
    )


def payment_form_options(
    look: ReadSnapshot, viewer: Viewer
) -> tuple[AsOf, tuple[KnownAccount, ...], tuple[str, ...]]:
    """Return the accounts and assets to offer in the payment form.

    If the user has more than `OFFERED_MAX` accounts, return only the first, as the default for a
    text field.
    """
    accounts = accounts_of(look, viewer, limit=OFFERED_MAX + 1)
    return look.as_of, accounts[:1] if len(accounts) > OFFERED_MAX else accounts, asset_codes(look)


def _transfer(terms: Terms, wish: PaymentFormInput, now_ms: int) -> Transfer:
    """Build the unsigned transfer from the form. Raise `Refused` if a field is invalid."""
    if not wish.payer or not wish.payee:
        raise Refused(RejectReason.BAD_FIELD, "Enter both the payer and the payee.")
    asset = wish.asset.upper()
    return tx_builder.transfer(
        terms,
        account=parse_account(wish.payer),
        creditor=parse_account(wish.payee),
        amount=normalize_typed_amount(wish.amount, asset, terms.decimals(asset)),
        asset=asset,
        id=id_of(wish.id) if wish.id else PaymentId(token_bytes(32)),
        now_ms=now_ms,
        valid_for_ms=min(VALID_MS, terms.max_validity_ms),
    )


def _find_duplicate(
    look: ReadSnapshot, viewer: Viewer, transfer: Transfer, wish: PaymentFormInput
) -> tuple[PaymentId, KnownPayment | None]:
    """Return the idempotency key to use, and the existing payment if this is a duplicate. Raise
    `Refused` if a different payment has used the reference.
    """
    payer = AccountId(transfer.account)
    if not wish.id:
        return next_attempt(look, viewer, payer, _ids_of_form(transfer, wish.occasion))
    made = payment_with_key(look, viewer, payer, transfer.id)
    if made is not None and not _is_same(made, transfer):
        raise Refused(RejectReason.ID_TAKEN, _REFERENCE_IN_USE.format(made.place))
    return transfer.id, made


def _ids_of_form(transfer: Transfer, occasion: str) -> Iterator[PaymentId]:
    """Yield the idempotency keys for successive attempts at a payment. They stay the same after a
    reload and change when the payment details do.
    """
    said = transfer.account, transfer.creditor, transfer.asset, transfer.amount_minor
    form = occasion or token_bytes(32).hex()
    for number in range(ATTEMPTS_MAX):
        yield PaymentId(_FORM.hash(msgpack.encode((form, *said, number))))


def _is_same(made: KnownPayment, transfer: Transfer) -> bool:
    """Return whether an existing payment has the same payee, asset and amount as a new transfer."""
    asked = made.payee and made.payee.account, made.asset and made.asset.code, made.asked_minor
    return asked == (transfer.creditor, transfer.asset, transfer.amount_minor)
