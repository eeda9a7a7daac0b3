"""Pages for open authorizations and deals: the list, and one of them with its actions.

`deals` handles terms that the user enters or pastes, and `hold_review` handles review holds.
"""

from dataclasses import replace
from typing import Final, NamedTuple

from aiohttp import web

from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.books.api.dependencies import ask
from tallystick.services.books.cursor import parse_place
from tallystick.services.books.queries.instructions import Ending, authorization_or_deal, legs_of
from tallystick.services.books.queries.payee_names import for_people
from tallystick.services.books.queries.pending import PendingPayment, PendingQuery, pending_payments
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import AsOf, Page, Party
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web import deals
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.browser_signatures import read_submit_form
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.signed_actions import (
    may_sign,
    network_terms,
    redirect,
    resolution,
    sign_page,
)
from tallystick.wallet.core.instruction_builder import pending_key_of

_RESOLVE_ACTIONS: Final = {
    "capture": ResolveAction.CAPTURE,
    "void": ResolveAction.VOID,
    "cancel": ResolveAction.CANCEL,
}


class _Details(NamedTuple):
    """An authorization or deal, read from one database snapshot."""

    as_of: AsOf
    payment: PendingPayment
    ending: Ending | None


async def listed(visit: PageRequest) -> web.StreamResponse:
    """Render the open deals and authorizations of the user's accounts, oldest first."""

    def page_of(state: PendingState, cursor: str) -> PendingQuery:
        after = visit.field(cursor)
        return PendingQuery(state=state, after=parse_place(after) if after else None)

    wanted = page_of(PendingState.COUNTERPARTY, "deals"), page_of(PendingState.CAPTURE, "after")

    def load(look: ReadSnapshot, viewer: Viewer) -> list[Page[PendingPayment]]:
        pages = (pending_payments(look, viewer, each) for each in wanted)
        return [
            replace(page, lines=tuple(_with_names(look, viewer, each) for each in page.lines))
            for page in pages
        ]

    open_deals, authorizations = await visit.ask(load)
    return visit.page(
        "pending.html",
        open_deals.as_of,
        deals=open_deals,
        authorizations=authorizations,
        signs=may_sign(visit),
        is_later_page=any(each.after for each in wanted),
    )


async def one(visit: PageRequest) -> web.StreamResponse:
    """Render an authorization or deal, with the actions that the user may take."""
    return _render(visit, await _load(visit))


async def prepare(visit: PageRequest) -> web.StreamResponse:
    """Render the signing page for the chosen action, or show the outcome if there is one."""
    said = await read_submit_form(visit)
    details = await _load(visit)
    payment, action = details.payment, said.get("action", "")
    here = f"/pending/{payment.digest.hex()}"
    if details.ending is not None:
        return redirect(here)
    try:
        signer = _actions(visit, details).get(action)
        if signer is None:
            raise Refused(RejectReason.BAD_FIELD, "Choose one of the actions on this page.")
        account = AccountId(signer.account)
        if action == "commit":
            return await deals.commit_to_side(visit, payment.instruction, account, here)
        pending = pending_key_of(payment.instruction, payment.digest)
        minor = await _captured_minor(visit, said, pending.asset) if action == "capture" else None
        draft, made = await resolution(visit, pending, _RESOLVE_ACTIONS[action], account, minor)
    except Refused as refused:
        return _render(visit, details, refused.detail, said.get("amount"))
    if made is not None:
        return redirect(here)
    return sign_page(visit, draft, action, legs=payment.legs, back=here)


async def _captured_minor(visit: PageRequest, said: dict[str, str], asset: str) -> int:
    terms, typed = await network_terms(visit), said.get("amount", "").strip()
    return terms.minor(normalize_typed_amount(typed, asset, terms.decimals(asset)), asset)


def _actions(visit: PageRequest, details: _Details) -> dict[str, Party]:
    """Return the actions that the user may take, each with the account that must sign it."""
    payment = details.payment
    if details.ending is not None or not may_sign(visit):
        return {}
    is_overdue = payment.instruction.settle_by_ms < details.as_of.time_ms
    signers = {
        "capture": None if is_overdue else payment.capturer,
        "void": payment.capturer,
        "commit": None if is_overdue else payment.counterparty,
        "cancel": payment.payer if is_overdue or payment.capturer is None else None,
    }
    return {
        action: each
        for action, each in signers.items()
        if each is not None and visit.viewer.owns(each.account, each.participant)
    }


def _render(
    visit: PageRequest, details: _Details, fault: str = "", typed: str | None = None
) -> web.Response:
    payment = details.payment
    mismatch = None if details.ending else payment.mismatch
    found = () if mismatch is None else mismatch.differences
    return visit.page(
        "pending_payment.html",
        details.as_of,
        400 if fault else 200,
        payment=payment,
        ending=details.ending,
        actions=_actions(visit, details),
        differences=deals.describe_differences(visit, payment, found),
        fault=fault,
        typed_amount=typed,
        poll=None if details.ending else f"/pending/{payment.digest.hex()}",
    )


async def _load(visit: PageRequest) -> _Details:
    """Load the payment in the URL, after waiting for the block in the `min_height` parameter."""
    try:
        digest = bytes.fromhex(visit.request.match_info["digest"])
    except ValueError:
        digest = b""

    def work(look: ReadSnapshot) -> _Details:
        payment, ending = authorization_or_deal(look, visit.viewer, digest)
        return _Details(look.as_of, _with_names(for_people(look), visit.viewer, payment), ending)

    return await ask(visit.request, work)


def _with_names(look: ReadSnapshot, viewer: Viewer, payment: PendingPayment) -> PendingPayment:
    return replace(payment, legs=legs_of(look, viewer, payment.instruction))
