"""Review page for a held payment: the rule findings, the payer's usual activity and the decision
form.

A decision takes two steps: the reviewer checks it, then signs it with a browser wallet. This module
also reports decisions whose outcome is unknown. The ledger enforces who may decide, and
`compliance` lists the cases.
"""

from secrets import token_bytes
from typing import Final, NamedTuple

import structlog
from aiohttp import web
from msgspec import json

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.eip712 import Digester, Domain, typed_data
from tallystick.network.wire.errors import OperationalError, Refused, present
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import AccountId, ParticipantId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Decide, Resolve, Ruling
from tallystick.network.wire.transactions.codec import encode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.books.api.dependencies import ask
from tallystick.services.books.api.query_parameters import MIN_HEIGHT
from tallystick.services.books.fraud_views import FraudAlertView
from tallystick.services.books.queries.fraud_alerts import fraud_alert_for
from tallystick.services.books.queries.holds import case_of
from tallystick.services.books.queries.payee_names import for_people
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store.access_log import AccessAction
from tallystick.services.books.view_models import AsOf, Case
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.browser_signatures import (
    json_safe_typed_data,
    read_submit_form,
    signed_by_wallet,
)
from tallystick.services.books.web.fraud_alerts import (
    IS_FRAUD,
    can_record_disposition,
    save_user_disposition,
)
from tallystick.services.books.web.payment_form import PAYING
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.signed_actions import may_sign, redirect, resolution
from tallystick.wallet.core import hold_builder
from tallystick.wallet.core.instruction_builder import PendingKey
from tallystick.wallet.core.outcomes import Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import WalletError

VALID_MS: Final = 600_000

VERDICTS: Final = {
    "let-go": Ruling.LET_GO,
    "deny": Ruling.DENY,
    "cancel": Ruling.CANCEL,
}
_RESOLVE_ACTIONS: Final = {
    Ruling.LET_GO: ResolveAction.RELEASE,
    Ruling.DENY: ResolveAction.DENY,
    Ruling.CANCEL: ResolveAction.CANCEL,
}
_KINDS: Final[tuple[type[Decide | Resolve], ...]] = Decide, Resolve

log = structlog.get_logger("tallystick.books.pages")


class _CaseDetails(NamedTuple):
    """The review details and fraud score of a held payment, read from one database snapshot."""

    case: Case
    notice: FraudAlertView | None
    as_of: AsOf


async def show_case(visit: PageRequest) -> web.StreamResponse:
    """Render the review page for the held payment named in the URL, with the accounts that may
    approve or deny it.
    """
    return await _render_case(visit)


async def prepare(visit: PageRequest) -> web.StreamResponse:
    """Build the unsigned decision and render the page on which the reviewer signs it."""
    said = await read_submit_form(visit)
    known = await visit.ask(_load_case, _digest(visit))
    if not may_sign(visit):
        return await _render_case(
            visit, "Your token does not allow decisions on this payment.", 403
        )
    case = known.case
    chosen = said.get("account", "").strip()
    genesis = visit.pages.books.genesis
    ruling = VERDICTS.get(said.get("verdict", ""))
    if ruling is None:
        raise Refused(RejectReason.BAD_FIELD, "Choose a decision for this held payment.")
    fraud = _disposition_from_form(visit, said, known)
    if ruling is Ruling.LET_GO and IS_FRAUD.get(fraud):
        return await _render_case(
            visit,
            "You cannot release a payment that you marked as fraud. Change one of your choices.",
            400,
            chosen,
        )
    try:
        draft = await _decision(visit, case, ruling, parse_account(chosen))
    except Refused as refused:
        return await _render_case(visit, refused.detail, 400, chosen)
    if draft is None:
        return redirect(f"/waiting/{case.digest.hex()}")
    domain = Domain(chain_of(genesis_hash(genesis)), genesis_hash(genesis))
    return visit.page(
        "decide_sign.html",
        case=case,
        verdict=said["verdict"],
        fraud=fraud,
        transaction=encode(draft).hex(),
        typed=json.encode(json_safe_typed_data(typed_data(domain, draft))).decode(),
        chain=hex(domain.chain),
        until_ms=draft.valid_until_ms,
    )


async def _decision(
    visit: PageRequest, case: Case, ruling: Ruling, account: AccountId
) -> Decide | Resolve | None:
    """Build the unsigned decision: a `Resolve` for an instruction, and otherwise a `Decide`.

    Return None if the account has already made this decision on the instruction.
    """
    payment = case.payment
    asset = present(payment.asset, "held payment has no asset")
    if case.legs:
        total = sum(leg.asked_minor or 0 for leg in case.legs if leg.asset == asset)
        payer, id_ = AccountId(payment.payer.account), PaymentId(payment.id)
        pending = PendingKey(payer, id_, case.digest, asset.code, total)
        draft, made = await resolution(visit, pending, _RESOLVE_ACTIONS[ruling], account)
        return draft if made is None else None
    return hold_builder.decide(
        Terms.of(visit.pages.books.genesis),
        account=account,
        payment=TxDigest(case.digest),
        creditor=AccountId(present(payment.payee, "held payment has no payee").account),
        asset=asset.code,
        amount_minor=present(payment.asked_minor, "held payment has no amount"),
        ruling=ruling,
        id=PaymentId(token_bytes(32)),
        now_ms=visit.now_ms,
        valid_for_ms=VALID_MS,
    )


async def send(visit: PageRequest) -> web.StreamResponse:
    """Submit the signed decision, then show the updated case.

    Resubmitting a decision is safe: it takes effect once. A fraud disposition in the same form is
    saved unless the ledger rejects the decision.
    """
    said = await read_submit_form(visit)
    genesis = visit.pages.books.genesis
    domain = Domain(chain_of(genesis_hash(genesis)), genesis_hash(genesis))
    try:
        draft, signed = signed_by_wallet(said, _KINDS, Digester(domain))
    except Refused as refused:
        return await _render_case(visit, refused.detail, 400)
    if draft.payment != _digest(visit):
        return await _render_case(visit, "The signed decision is for a different payment.", 400)
    known = await visit.ask(_load_case, _digest(visit)) if said.get("fraud") else None
    fraud = "" if known is None else _disposition_from_form(visit, said, known)
    subject = f"submitted a decision on held payment {draft.payment.hex()}"
    await visit.pages.recorder.try_record(
        visit.viewer, AccessAction.DECISION, subject, visit.now_ms
    )
    status, fault, height = await _submit_decision(visit, signed)
    if known is not None and fraud and status != _REJECTED:
        try:
            await save_user_disposition(visit, known.case.payment.place, is_fraud=IS_FRAUD[fraud])
        except OperationalError as error:
            log.warning("could not save the fraud disposition", error=str(error))
            fault = (
                f"{fault or 'Your decision was recorded.'} Your fraud disposition may not have "
                "been saved. Enter it again."
            )
    if fault:
        return await _render_case(visit, fault, status)
    return redirect(f"/waiting/{draft.payment.hex()}?{MIN_HEIGHT}={height}")


async def _submit_decision(visit: PageRequest, signed: Signed) -> tuple[int, str, int]:
    """Submit a decision. Return the HTTP status, an error message (empty on success) and the height
    of the decision's block.
    """
    try:
        outcome = await visit.request.app[PAYING].send(signed, visit.identity.token)
    except WalletError as error:
        return 202, f"{error.sentence} {_OPEN}", 0
    except Exception:  # the decision may have been sent despite the error
        log.exception("unexpected error while submitting a decision")
        return 202, f"An internal error occurred; see the books service's log. {_OPEN}", 0
    if isinstance(outcome, Rejected):
        return _REJECTED, outcome.reason.sentence, 0
    if not isinstance(outcome, Settled):
        return 202, f"{outcome}. {_OPEN}", 0
    return 200, "", outcome.receipt.outcome.height


_REJECTED: Final = 409
_OPEN: Final = "Your decision is not confirmed yet. Reload this page before you decide again."


def _disposition_from_form(visit: PageRequest, said: dict[str, str], known: _CaseDetails) -> str:
    """Return the reviewer's answer on the form to whether the payment was fraud.

    The answer is a key of `IS_FRAUD`. It is "" if there is none, the payment has no fraud score, or
    the user may not record one.
    """
    fraud = said.get("fraud", "")
    return (
        fraud
        if fraud in IS_FRAUD and known.notice is not None and can_record_disposition(visit)
        else ""
    )


async def _render_case(
    visit: PageRequest, fault: str = "", status: int = 200, chosen: str = ""
) -> web.Response:
    """Render the case page, after waiting for the block given by the `min_height` parameter."""
    digest = _digest(visit)
    known = await ask(
        visit.request, lambda look: _load_case(for_people(look), visit.viewer, digest)
    )
    decides = known.case.ended is None and may_sign(visit)
    is_refresh = "HX-Request" in visit.request.headers
    payer = known.case.payment.payer
    bank = ParticipantId(present(payer.participant, "held payment has no payer bank"))
    root = account_id(chain_of(genesis_hash(visit.pages.books.genesis)), bank, 0)
    signers: tuple[bytes, ...] = ()
    if visit.viewer.is_customer:
        signers = (payer.account,)
    elif decides and not is_refresh:
        signers = await _reviewers(visit, bank, root)
    return visit.page(
        "case.html",
        known.as_of,
        status,
        case=known.case,
        decides=decides,
        signers=signers,
        root=root,
        chosen=chosen,
        notice=known.notice,
        judges=can_record_disposition(visit),
        fault=fault,
        poll=None if known.case.ended else f"/waiting/{digest.hex()}",
    )


async def _reviewers(visit: PageRequest, bank: int, root: bytes) -> tuple[bytes, ...]:
    """Return the bank's root account and its appointed reviewers; empty if no node responds."""
    try:
        appointed = await visit.request.app[PAYING].reviewers(bank, visit.identity.token)
    except (WalletError, TimeoutError) as error:
        log.warning("cannot read the appointed reviewers", error=str(error) or "timeout")
        return ()
    return (root, *(each for each in appointed if each != root))


def _load_case(look: ReadSnapshot, viewer: Viewer, digest: bytes) -> _CaseDetails:
    case = case_of(look, viewer, digest)
    return _CaseDetails(case, fraud_alert_for(look, viewer, case.payment), look.as_of)


def _digest(visit: PageRequest) -> bytes:
    try:
        digest = bytes.fromhex(visit.request.match_info["digest"])
    except ValueError:
        digest = b""
    if len(digest) != 32:
        raise Refused(RejectReason.NOT_FOUND, "No payment has this digest.")
    return digest
