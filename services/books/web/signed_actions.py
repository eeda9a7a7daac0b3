"""Signing and submission of captures, voids, commitments to deals, cancellations and redemptions.

The page that offers an action builds its transaction under a derived idempotency key. A double
click, a reload or a second tab therefore signs the same key, which the ledger accepts only once.
"""

from collections.abc import Mapping
from typing import Final

import structlog
from aiohttp import hdrs, web
from msgspec import json, structs

from tallystick.network.wire.eip712 import Digester, Domain, typed_data
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Redeem, Resolve
from tallystick.network.wire.transactions.codec import encode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.books.api.query_parameters import MIN_HEIGHT
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries import asset_codes
from tallystick.services.books.view_models import KnownPayment
from tallystick.services.books.web.browser_signatures import (
    json_safe_typed_data,
    read_submit_form,
    signed_by_wallet,
)
from tallystick.services.books.web.duplicate_check import next_attempt, payment_page_url
from tallystick.services.books.web.payment_form import ATTEMPTS_MAX, PAYING, VALID_MS
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core import instruction_builder as build
from tallystick.wallet.core.outcomes import Expired, Interim, Outcome, Rejected, Settled
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import OutcomeUnknown, WalletError

_KINDS: Final[tuple[type[Instruction | Resolve | Redeem], ...]] = Instruction, Resolve, Redeem
_EXPIRED: Final = "The transaction expired before the network accepted it. Start again."

log = structlog.get_logger("tallystick.books.pages")


async def network_terms(visit: PageRequest) -> Terms:
    """Return the network's terms, including the assets that were added after genesis."""
    return Terms.of(visit.pages.books.genesis).with_assets(await visit.ask(asset_codes))


def may_sign(visit: PageRequest) -> bool:
    """Return whether the user can submit transactions. Supervisors have read-only access."""
    can_submit = bool(visit.identity.token) and PAYING in visit.request.app
    return can_submit and not visit.viewer.everything


def redirect(path: str) -> web.Response:
    return web.Response(status=303, headers={hdrs.LOCATION: path})


async def resolution(
    visit: PageRequest,
    pending: build.PendingKey,
    action: ResolveAction,
    account: AccountId,
    amount_minor: int | None = None,
) -> tuple[Resolve, KnownPayment | None]:
    """Build the unsigned `Resolve`, and return it with the earlier one that it repeats, if any.

    It has the same id as the SDK's, so a retry from either side has no second effect.

    Raises:
        Refused: The amount exceeds the authorization, or the user may not read `account`.
    """
    terms, minor = await network_terms(visit), amount_minor or pending.amount_minor
    ids = (build.resolve_id(pending, action, minor, number) for number in range(ATTEMPTS_MAX))
    id_, made = await visit.ask(next_attempt, account, ids)
    draft = build.resolve(
        terms, pending, action, account=account, id=id_, now_ms=visit.now_ms, amount_minor=minor
    )
    until_ms = min(draft.valid_until_ms, visit.now_ms + VALID_MS)
    return structs.replace(draft, valid_until_ms=until_ms), made


def sign_page(
    visit: PageRequest, draft: Instruction | Resolve | Redeem, action: str, **shown: object
) -> web.Response:
    """Render the page on which the user reviews and signs `draft`.

    `action` selects the wording in the template, and `shown` has the values that it displays.
    """
    domain = _domain(visit)
    return visit.page(
        "action_sign.html",
        None,
        200,
        action=action,
        draft=draft,
        transaction=encode(draft).hex(),
        typed=json.encode(json_safe_typed_data(typed_data(domain, draft))).decode(),
        chain=hex(domain.chain),
        **shown,
    )


async def send(visit: PageRequest) -> web.StreamResponse:
    """Submit the signed transaction, and redirect to the page that shows its effect.

    If the outcome is unknown, render a page from which the user can resubmit the same transaction.
    """
    said = await read_submit_form(visit)
    draft, signed = signed_by_wallet(said, _KINDS, Digester(_domain(visit)))
    try:
        outcome = await visit.request.app[PAYING].send(signed, visit.identity.token)
    except OutcomeUnknown as unknown:
        return _unconfirmed(visit, draft.id, said, unknown.sentence)
    except WalletError as error:
        # After "Check again", the first submission may have been accepted.
        return _unconfirmed(visit, draft.id, said, error.sentence, is_refused="again" not in said)
    except Exception:  # the transaction may have been sent despite the error
        log.exception("unexpected error while submitting a transaction")
        why = "An internal error occurred; see the books service's log."
        return _unconfirmed(visit, draft.id, said, why)
    if isinstance(outcome, Expired) and outcome.receipt is None:
        return _unconfirmed(visit, draft.id, said, _EXPIRED, is_refused=True)
    path = _page_of(draft, outcome, is_check="again" in said)
    return redirect(path) if path else _unconfirmed(visit, draft.id, said, str(outcome))


def _page_of(draft: Instruction | Resolve | Redeem, outcome: Outcome, is_check: bool) -> str:
    """Return the path of the page that shows an outcome, or "" if it has no receipt."""
    if not isinstance(outcome, Settled | Rejected | Expired | Interim) or outcome.receipt is None:
        return ""
    recorded = outcome.receipt.outcome
    if isinstance(draft, Resolve) and isinstance(outcome, Settled):
        return f"/pending/{draft.payment.hex()}?{MIN_HEIGHT}={recorded.height}"
    if isinstance(outcome, Interim) and outcome.reason is RejectReason.AWAITING_COUNTERPARTY:
        return f"/pending/{recorded.digest.hex()}?{MIN_HEIGHT}={recorded.height}"
    is_repeated = isinstance(outcome, Settled) and outcome.settled_before and not is_check
    return payment_page_url(Place(recorded.height, recorded.index), before=is_repeated)


def _unconfirmed(
    visit: PageRequest, id_: bytes, said: Mapping[str, str], why: str, is_refused: bool = False
) -> web.Response:
    return visit.page(
        "action_open.html",
        status=400 if is_refused else 202,
        id=id_.hex(),
        why=why,
        is_refused=is_refused,
        transaction=said["transaction"],
        signature=said["signature"],
    )


def _domain(visit: PageRequest) -> Domain:
    terms = Terms.of(visit.pages.books.genesis)
    return Domain(terms.chain, terms.genesis_hash)
