"""The page on which an issuer redeems (destroys) units of its own asset that it holds."""

from collections.abc import Mapping
from secrets import token_hex
from typing import Final

from aiohttp import web
from msgspec import msgpack

from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, ParticipantId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries import balances
from tallystick.services.books.queries.instructions import issued_assets
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import AsOf, Balance
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.browser_signatures import read_submit_form
from tallystick.services.books.web.duplicate_check import next_attempt
from tallystick.services.books.web.payment_form import ATTEMPTS_MAX, redirect_to_duplicate
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.signed_actions import network_terms, sign_page
from tallystick.wallet.core import instruction_builder as build
from tallystick.wallet.core.tx_builder import Terms

_FORM: Final = Tag(b"tallystick/redemption-form")


async def form(visit: PageRequest) -> web.StreamResponse:
    """Render the redemption form, with the issuer's holdings."""
    return await _render(visit, {})


async def prepare(visit: PageRequest) -> web.StreamResponse:
    """Render the signing page, or redirect to the redemption if this form has already made it."""
    said = await read_submit_form(visit)
    terms, asset = await network_terms(visit), said.get("asset", "")
    occasion = said.get("occasion") or token_hex(32)
    try:
        if asset not in await visit.ask(issued_assets):
            raise Refused(RejectReason.NOT_ISSUER, "Choose an asset that your bank issues.")
        account = _root(terms, visit.viewer)
        amount = normalize_typed_amount(
            said.get("amount", "").strip(), asset, terms.decimals(asset)
        )
        ids = (
            PaymentId(_FORM.hash(msgpack.encode((occasion, asset, amount, number))))
            for number in range(ATTEMPTS_MAX)
        )
        id_, made = await visit.ask(next_attempt, account, ids)
        draft = build.redeem(
            terms, account=account, amount=amount, asset=asset, id=id_, now_ms=visit.now_ms
        )
    except Refused as refused:
        return await _render(visit, said, refused.detail)
    if made is not None:
        return redirect_to_duplicate(made.place)
    return sign_page(visit, draft, "redeem", legs=(), back="/redeem")


async def _render(visit: PageRequest, said: Mapping[str, str], fault: str = "") -> web.Response:
    as_of, codes, held = await visit.ask(_holdings)
    return visit.page(
        "redeem.html",
        as_of,
        400 if fault else 200,
        said=said,
        codes=codes,
        held=held,
        fault=fault,
        occasion=said.get("occasion") or token_hex(32),
    )


def _holdings(
    look: ReadSnapshot, viewer: Viewer
) -> tuple[AsOf, tuple[str, ...], dict[str, Balance]]:
    """Return the assets that the viewer's bank issues, and its root account's balances."""
    codes = issued_assets(look, viewer)
    if not codes:
        return look.as_of, (), {}
    held = balances(look, viewer, _root(Terms.of(look.genesis), viewer), look.as_of.height)
    return look.as_of, codes, {each.asset.code: each for each in held}


def _root(terms: Terms, viewer: Viewer) -> AccountId:
    return terms.root_account(ParticipantId(viewer.bank or 0))
