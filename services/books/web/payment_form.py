"""Pays with a key that lies in somebody's browser wallet: he says what, sees what he signs, and the wallet signs it (EIP-712).

The key never leaves the wallet, and the wallet shows the fields that are signed. The signed payment leaves under the token that he signed in
with, so nodes know who brings it. Decided here: the two steps, what they check, and what he is told while the outcome is open: never that nothing was
paid, since he would pay again. Not here: how a payment reaches its end (`wallet`).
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
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import encode
from tallystick.services.books.cursor import Place
from tallystick.services.books.payee_directory import one_meant
from tallystick.services.books.queries import accounts_of, asset_codes
from tallystick.services.books.queries.name_lookup import own_account
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.store import payment_references
from tallystick.services.books.view_models import AsOf, KnownAccount, KnownPayment, Party
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.amount_input import amount_typed
from tallystick.services.books.web.browser_signatures import form_said, shown, signed_by_wallet
from tallystick.services.books.web.duplicate_check import made_under, next_attempt, page_of
from tallystick.services.books.web.request_context import Visit
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.outcomes import Expired, Outcome
from tallystick.wallet.core.payee_credential import Badge
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import OutcomeUnknown, WalletError

OFFERED_MAX: Final = 50
"""Length of the list of accounts to pay from. With more accounts, the payer types one."""
VALID_MS: Final = 600_000
"""Somebody reads what he signs, and looks for his hardware wallet."""
ATTEMPTS_MAX: Final = 1_000
"""Of one payment from one form: each looks at all rejected ones before it."""
_FORM: Final = Tag(b"tallystick/payment-form")

log = structlog.get_logger("tallystick.books.pages")


class Paying(Protocol):
    """Hands a signed payment over to the nodes."""

    async def send(self, signed: Signed, token: str) -> Outcome:
        """Its verified outcome, or a `WalletError`."""
        ...

    async def check_badge(self, badge: Badge, token: str) -> None:
        """Raise `NotSent` unless its bank's keys of today have signed it, another `WalletError` if the nodes do not tell them."""
        ...

    async def reviewers(self, bank: int, token: str) -> Sequence[bytes]:
        """Return the bank's appointed reviewers. Raises `WalletError` or `TimeoutError`."""
        ...


PAYING: Final[web.AppKey[Paying]] = web.AppKey("paying", Paying)


@dataclass(frozen=True, slots=True)
class Wish:
    """What somebody typed."""

    payer: str = ""
    payee: str = ""
    amount: str = ""
    asset: str = ""
    id: str = ""
    occasion: str = ""
    """64 random hex digits of the form that he has filled in."""


@dataclass(frozen=True, slots=True)
class Fault:
    """Why there is no payment, above the form."""

    title: str
    sentence: str


NOTHING_LEFT: Final = "Nothing was paid by this."
"""Of what we never handed over, and of what has expired."""
NOT_TAKEN: Final = "The network did not take this payment."
"""Of what left us: the form below keeps its id, since under one id nothing is paid twice."""


async def form(visit: Visit) -> web.StreamResponse:
    """What is to be paid, and to whom."""
    return await _form(visit, Wish(payee=visit.field("payee"), amount=visit.field("amount")))


async def prepare(visit: Visit) -> web.StreamResponse:
    """The payment as it will be signed, for him and for his wallet; its page, if he has made it before; the form again if something in it
    cannot be."""
    said = await form_said(visit)
    wish = Wish(*(said.get(name, "").strip() for name in Wish.__slots__))
    genesis = visit.pages.books.genesis
    terms = Terms.of(genesis).with_assets(await visit.ask(asset_codes))
    try:
        payee = await visit.ask(one_meant, wish.payee) if wish.payee else None
        if payee is not None:
            wish = replace(wish, payee=payee.account.hex())
        transfer = _transfer(terms, wish, visit.now_ms)
        id_, made = await visit.ask(_made_before, transfer, wish)
    except Refused as refused:
        return await _form(visit, wish, Fault(NOTHING_LEFT, refused.detail), 400)
    if made is not None:
        return seen_before(made.place)
    if holds_card_number(wish.id):
        sentence = fault_of(wish.id, "a reference")
        return await _form(visit, replace(wish, id=""), Fault(NOTHING_LEFT, sentence), 400)
    return sign_page(visit, terms, wish, structs.replace(transfer, id=id_), payee=payee)


def seen_before(place: Place) -> web.Response:
    """Leads to a payment that was made before."""
    return web.Response(status=303, headers={hdrs.LOCATION: page_of(place, before=True)})


def sign_page(
    visit: Visit,
    terms: Terms,
    wish: Wish,
    transfer: Transfer,
    asked: object | None = None,
    payee: Party | None = None,
) -> web.Response:
    """What he signs, for him and for his wallet. `asked`: the request that it pays. `payee`: who that is, as far as his bank knows."""
    hash_ = genesis_hash(visit.pages.books.genesis)
    domain = Domain(chain_of(hash_), hash_)
    return visit.page(
        "sign.html",
        wish=wish,
        asked=asked,
        payee=payee,
        amount=terms.text(transfer.amount_minor, transfer.asset),
        transaction=encode(transfer).hex(),
        typed=json.encode(shown(typed_data(domain, transfer))).decode(),
        chain=hex(domain.chain),
        until_ms=transfer.valid_until_ms,
        id=transfer.id.hex(),
    )


async def send(visit: Visit) -> web.StreamResponse:
    """The signed payment leaves; its page, once it is final. Until then a page that says so, and sends the same bytes again if he likes."""
    said = await form_said(visit)
    genesis = visit.pages.books.genesis
    domain = Domain(chain_of(genesis_hash(genesis)), genesis_hash(genesis))
    try:
        transfer, signed = signed_by_wallet(said, Transfer, Digester(domain))
    except Refused as refused:
        return await _once_more(visit, Wish(), said, Fault(NOTHING_LEFT, refused.detail))
    terms = Terms.of(genesis)
    wish = Wish(
        payer=transfer.account.hex(),
        payee=transfer.creditor.hex(),
        amount=terms.text(transfer.amount_minor, transfer.asset),
        asset=transfer.asset,
        id=transfer.id.hex(),
    )
    await _note_reference(visit, transfer, said.get("reference", ""))
    try:
        outcome = await visit.request.app[PAYING].send(signed, visit.identity.token)
    except OutcomeUnknown as unknown:
        return _open(visit, wish, transfer, said, unknown.sentence)
    except WalletError as error:
        if "again" in said:  # the first time, it may have been taken
            return _open(visit, wish, transfer, said, error.sentence)
        hint = "" if error.reference is None else error.hint
        return await _once_more(
            visit, wish, said, Fault(NOT_TAKEN, f"{error.sentence} {hint}".strip())
        )
    except Exception:  # whatever it was, the bytes may have left
        log.exception("a signed payment failed on its way")
        return _open(visit, wish, transfer, said, "A fault of the books, whose log has the cause.")
    receipt = getattr(outcome, "receipt", None)
    if receipt is None:
        if isinstance(outcome, Expired):
            return await _once_more(visit, wish, said, Fault(NOTHING_LEFT, _EXPIRED))
        return _open(visit, wish, transfer, said, str(outcome))
    place = Place(receipt.outcome.height, receipt.outcome.index)
    repeated = getattr(outcome, "settled_before", False) or getattr(
        outcome, "rejected_before", False
    )
    page = page_of(place, before=repeated and "again" not in said)  # who looks again was told so
    return web.Response(status=303, headers={hdrs.LOCATION: page})


async def _note_reference(visit: Visit, transfer: Transfer, reference: str) -> None:
    """Keep what he calls the payment, so that lists show it: on the ledger stands a digest of it. A payment never waits for that."""
    if not is_reference(reference) or id_of(reference) != transfer.id:
        return
    try:
        await visit.ask(own_account, transfer.account)
        named = [((bytes(transfer.account), bytes(transfer.id)), reference)]
        books = visit.pages.books
        await books.database.keep(payment_references.note, books.keys, named, visit.now_ms)
    except (Refused, OperationalError) as error:
        log.warning("a payment's reference was not kept", why=str(error))


_OTHER: Final = "Another payment has this reference already: the one at {}. Give this one a reference of its own."
_EXPIRED: Final = "Its time was over before the network took it, so it can never be paid. If it is still wanted, pay again."


def _open(
    visit: Visit, wish: Wish, transfer: Transfer, said: dict[str, str], why: str
) -> web.Response:
    """The page of a payment that may still settle: which one it is, and how to ask again."""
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


async def _once_more(visit: Visit, wish: Wish, said: dict[str, str], fault: Fault) -> web.Response:
    """Return the page from which he tries again. A request is tried again as a request: a plain payment would not name the payee's order."""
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
    visit: Visit, wish: Wish, fault: Fault | None = None, status: int = 200
) -> web.Response:
    as_of, accounts, assets = await visit.ask(offered)
    return visit.page(
        "pay.html",
        as_of,
        status,
        wish=wish,
        accounts=accounts,
        assets=assets,
        fault=fault,
        occasion=token_bytes(32).hex(),
    )


def offered(look: Look, viewer: Viewer) -> tuple[AsOf, tuple[KnownAccount, ...], tuple[str, ...]]:
    """Return the accounts to pay from and the assets. With more than `OFFERED_MAX` accounts, only
    the first is returned, as the default of a text field."""
    accounts = accounts_of(look, viewer, limit=OFFERED_MAX + 1)
    return look.as_of, accounts[:1] if len(accounts) > OFFERED_MAX else accounts, asset_codes(look)


def _transfer(terms: Terms, wish: Wish, now_ms: int) -> Transfer:
    """`Refused` with a sentence about the field that cannot be."""
    if not wish.payer or not wish.payee:
        raise Refused(RejectReason.BAD_FIELD, "Say who pays, and who is paid.")
    asset = wish.asset.upper()
    return tx_builder.transfer(
        terms,
        account=parse_account(wish.payer),
        creditor=parse_account(wish.payee),
        amount=amount_typed(wish.amount, asset, terms.decimals(asset)),
        asset=asset,
        id=id_of(wish.id) if wish.id else PaymentId(token_bytes(32)),
        now_ms=now_ms,
        valid_for_ms=min(VALID_MS, terms.max_validity_ms),
    )


def _made_before(
    look: Look, viewer: Viewer, transfer: Transfer, wish: Wish
) -> tuple[PaymentId, KnownPayment | None]:
    """The id to pay under, and the payment if it was made already. `Refused` if the reference that he has typed was another payment's."""
    payer = AccountId(transfer.account)
    if not wish.id:
        return next_attempt(look, viewer, payer, _ids_of_form(transfer, wish.occasion))
    made = made_under(look, viewer, payer, transfer.id)
    if made is not None and not _is_same(made, transfer):
        raise Refused(RejectReason.ID_TAKEN, _OTHER.format(made.place))
    return transfer.id, made


def _ids_of_form(transfer: Transfer, occasion: str) -> Iterator[PaymentId]:
    """The ids of the attempts at one payment from one form: the same after a reload, others once he has changed what is paid."""
    said = transfer.account, transfer.creditor, transfer.asset, transfer.amount_minor
    form = occasion or token_bytes(32).hex()
    for number in range(ATTEMPTS_MAX):
        yield PaymentId(_FORM.hash(msgpack.encode((form, *said, number))))


def _is_same(made: KnownPayment, transfer: Transfer) -> bool:
    """Whether that is the payment which he wants to make now."""
    asked = made.payee and made.payee.account, made.asset and made.asset.code, made.asked_minor
    return asked == (transfer.creditor, transfer.asset, transfer.amount_minor)
