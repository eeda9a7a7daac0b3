"""Signs restrictions, endorsements, seizures and queue actions in the browser, and submits them.

`account_controls`, `blocked_amounts` and `queue_actions` build the transactions. The ledger
enforces who may sign.
"""

import re
from collections.abc import Sequence
from typing import Final, TypeAlias

import structlog
from aiohttp import hdrs, web
from msgspec import json

from tallystick.network.wire.eip712 import Digester, Domain, typed_data
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Attest, ManageQueue, Resolve, Restrict, Seize
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.services.books.api.query_parameters import MIN_HEIGHT
from tallystick.services.books.store.access_log import AccessAction
from tallystick.services.books.web.browser_signatures import (
    json_safe_typed_data,
    read_submit_form,
    signed_by_wallet,
)
from tallystick.services.books.web.payment_form import PAYING
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core.outcomes import Rejected, Settled
from tallystick.wallet.errors import WalletError

Control: TypeAlias = Restrict | Attest | Seize | ManageQueue | Resolve

VALID_MS: Final = 600_000
_BACK: Final = re.compile(
    r"/accounts/[0-9a-f]{40}/controls|/cases/[0-9]{1,15}/blocked|/queue/[0-9a-f]{64}"
)
_UNKNOWN: Final = "The transaction may still take effect. Go back and check before you sign again."

log = structlog.get_logger("tallystick.books.pages")


def can_sign(visit: PageRequest) -> bool:
    """Return whether the user can submit transactions for a bank."""
    is_bank = visit.viewer.bank is not None and not visit.viewer.everything
    return is_bank and bool(visit.identity.token) and PAYING in visit.request.app


async def signers(visit: PageRequest) -> tuple[bytes, ...]:
    """Return the bank's root account and reviewers, or nothing if the user cannot sign."""
    bank = visit.viewer.bank
    if bank is None or not can_sign(visit):
        return ()
    root = account_id(_domain(visit).chain, ParticipantId(bank), 0)
    try:
        appointed = await visit.request.app[PAYING].reviewers(bank, visit.identity.token)
    except (WalletError, TimeoutError) as error:
        log.warning("cannot read the appointed reviewers", error=str(error) or "timeout")
        appointed = ()
    return (root, *(each for each in appointed if each != root))


async def read_bank_form(visit: PageRequest) -> dict[str, str]:
    """Return a submitted form's fields. Raise `Refused` unless the user can sign for a bank."""
    form = await read_submit_form(visit)
    if not can_sign(visit):
        raise Refused(RejectReason.FORBIDDEN, "Only a bank's own staff can sign this transaction.")
    return form


def sign_page(
    visit: PageRequest, draft: Control, title: str, facts: Sequence[tuple[str, str]], back: str
) -> web.Response:
    """Render the page on which the user checks and signs `draft`, and then returns to `back`."""
    domain, is_queue = _domain(visit), isinstance(draft, ManageQueue | Resolve)
    return visit.page(
        "control_sign.html",
        heading=title,
        facts=facts,
        back=back,
        fault="",
        draft=draft,
        target=f"{back}/send" if is_queue else "/compliance/send",
        command="tallystick queue" if is_queue else "tallystick controls",
        transaction=encode(draft).hex(),
        typed=json.encode(json_safe_typed_data(typed_data(domain, draft))).decode(),
        chain=hex(domain.chain),
    )


async def send(visit: PageRequest) -> web.StreamResponse:
    """Submit a signed transaction, and return to the page that prepared it."""
    form = await read_bank_form(visit)
    back = form.get("back", "")
    try:
        draft = decode(bytes.fromhex(form.get("transaction", "")))
    except ValueError:
        draft = None
    if not isinstance(draft, Control) or not _BACK.fullmatch(back):
        raise Refused(RejectReason.BAD_FIELD, "The form has no transaction to sign. Start again.")
    _, signed = signed_by_wallet(form, type(draft), Digester(_domain(visit)))
    subject = f"submitted {type(draft).__name__} {draft.id.hex()} from {back}"
    await visit.pages.recorder.try_record(
        visit.viewer, AccessAction.DECISION, subject, visit.now_ms
    )
    try:
        outcome = await visit.request.app[PAYING].send(signed, visit.identity.token)
    except WalletError as error:
        return _failure(visit, "Not confirmed", f"{error.sentence} {_UNKNOWN}", back, 202)
    if isinstance(outcome, Rejected):
        return _failure(visit, "Rejected by the ledger", outcome.reason.sentence, back, 409)
    if not isinstance(outcome, Settled):
        return _failure(visit, "Not confirmed", f"{outcome}. {_UNKNOWN}", back, 202)
    location = f"{back}?{MIN_HEIGHT}={outcome.receipt.outcome.height}"
    return web.Response(status=303, headers={hdrs.LOCATION: location})


def _failure(visit: PageRequest, title: str, fault: str, back: str, status: int) -> web.Response:
    return visit.page("control_sign.html", status=status, heading=title, fault=fault, back=back)


def _domain(visit: PageRequest) -> Domain:
    hash_ = genesis_hash(visit.pages.books.genesis)
    return Domain(chain_of(hash_), hash_)
