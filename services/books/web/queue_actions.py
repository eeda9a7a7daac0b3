"""Page of one queued payment, on which its bank cancels, reprioritizes or moves it.

This module builds the transaction. `control_signing` has it signed in the browser and submits it.
"""

from collections.abc import Mapping
from secrets import token_bytes
from typing import Final, NamedTuple

from aiohttp import hdrs, web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ManageQueue, Priority, Resolve
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.network.wire.transactions.queues import QueueAction
from tallystick.services.books.api.dependencies import ask
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries.queues import QueuedPayment, queue_exit, queued_payment
from tallystick.services.books.queries.rejection_advice import money
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import AsOf
from tallystick.services.books.web.control_signing import (
    VALID_MS,
    read_bank_form,
    sign_page,
    signers,
)
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core.tx_builder import Terms, envelope_of


class _Action(NamedTuple):
    title: str
    move: QueueAction | None
    """None cancels the payment."""
    priority: Priority = Priority.NORMAL


ACTIONS: Final[Mapping[str, _Action]] = {
    "front": _Action("Move to the front of its priority", QueueAction.MOVE_TO_FRONT),
    "end": _Action("Move to the end of its priority", QueueAction.MOVE_TO_END),
    "cancel": _Action("Cancel payment", None),
    **{
        each.name.lower(): _Action(
            f"Set priority to {each.name.lower()}", QueueAction.SET_PRIORITY, each
        )
        for each in Priority
    },
}


async def show(visit: PageRequest) -> web.StreamResponse:
    """Render a queued payment with its actions, or redirect to its final outcome."""
    as_of, found = await _load(visit)
    if isinstance(found, Place):
        return _to_outcome(visit, found)
    is_refresh = "HX-Request" in visit.request.headers
    staff = () if is_refresh else await signers(visit)
    return visit.page(
        "queued_payment.html",
        as_of,
        payment=found,
        signers=tuple(dict.fromkeys((found.payer.account, *staff))) if staff else (),
        root=staff[0] if staff else None,
        poll=visit.request.path,
    )


async def prepare(visit: PageRequest) -> web.StreamResponse:
    """Build the transaction for the chosen action, and render the page on which it is signed."""
    form = await read_bank_form(visit)
    _, payment = await _load(visit)
    if isinstance(payment, Place):
        return _to_outcome(visit, payment)
    action = ACTIONS.get(form.get("action", ""))
    if action is None:
        raise Refused(RejectReason.BAD_FIELD, "Choose an action for this queued payment.")
    draft = _draft(visit, payment, action, parse_account(form.get("account", "").strip()))
    amount = f"{money(payment.amount_minor, payment.asset.exponent)} {payment.asset.code}"
    facts = [
        ("Payment", f"{amount} to {payment.payee.bank}"),
        *([("Reference", payment.reference)] if payment.reference else []),
        ("From", payment.payer.account.hex()),
        ("To", payment.payee.account.hex()),
        ("Payment digest", payment.digest.hex()),
    ]
    back = f"/queue/{payment.digest.hex()}"
    return sign_page(visit, draft, action.title, facts, back)


def _draft(
    visit: PageRequest, payment: QueuedPayment, action: _Action, signer: AccountId
) -> ManageQueue | Resolve:
    terms, id_ = Terms.of(visit.pages.books.genesis), PaymentId(token_bytes(32))
    envelope = envelope_of(terms, signer, id_, visit.now_ms, VALID_MS)
    named = AccountId(payment.payer.account), PaymentId(payment.id), TxDigest(payment.digest)
    if action.move is not None:
        return ManageQueue(*envelope, *named, int(action.move), int(action.priority))
    # Only the payer can cancel. Its bank's root account and reviewers deny, with the same effect.
    how = ResolveAction.CANCEL if signer == payment.payer.account else ResolveAction.DENY
    return Resolve(*envelope, *named, int(how), payment.asset.code, payment.amount_minor)


async def _load(visit: PageRequest) -> tuple[AsOf, QueuedPayment | Place]:
    """Return the payment in the URL, or the position of its outcome if it has left the queue."""
    try:
        digest = bytes.fromhex(visit.request.match_info["digest"])
    except ValueError:
        digest = b""

    def read(look: ReadSnapshot) -> tuple[AsOf, QueuedPayment | Place]:
        found = queued_payment(look, visit.viewer, digest) or queue_exit(look, visit.viewer, digest)
        if found is None:
            raise Refused(RejectReason.NOT_FOUND, "No payment in your queues has this digest.")
        return look.as_of, found

    return await ask(visit.request, read)


def _to_outcome(visit: PageRequest, place: Place) -> web.Response:
    address = f"/payments/{place}"
    if "HX-Request" in visit.request.headers:
        return web.Response(headers={"HX-Redirect": address})
    return web.Response(status=303, headers={hdrs.LOCATION: address})
