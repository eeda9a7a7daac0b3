"""Review page for a held payment: the rule findings, the payer's usual activity and the decision
form.

A decision takes two steps: the reviewer checks it, then signs it with a browser wallet. This module
also reports decisions whose outcome is unknown. The ledger enforces who may decide, and
`compliance` lists the cases.
"""

from collections.abc import Sequence
from secrets import token_bytes
from typing import Final, NamedTuple

import structlog
from aiohttp import web

from tallystick.common.errors import OperationalError, require_present
from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import AccountId, ParticipantId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Decide, Resolve, Ruling
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.books.api.dependencies import run_query
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, decode_digest
from tallystick.services.books.compliance.fraud_alerts.pages import (
    FRAUD_CHOICES,
    can_record_disposition,
    save_user_disposition,
)
from tallystick.services.books.compliance.holds.reasons import load_hold_reasons
from tallystick.services.books.payments.control_signing import fetch_reviewers
from tallystick.services.books.payments.decision_reasons import read_reason, save_reason
from tallystick.services.books.payments.form import SUBMITTER
from tallystick.services.books.payments.signed_actions import (
    EXPIRED_MESSAGE,
    build_resolution,
    can_submit_transactions,
)
from tallystick.services.books.web.browser_signatures import (
    build_signing_template_values,
    decode_signed_transaction,
    describe_wallet_error,
    is_refusal,
    read_submit_form,
)
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest, redirect
from tallystick.services.compliance.cases.actions import TEXT_MAX
from tallystick.services.compliance.cases.payment_cases import find_payment_cases
from tallystick.services.compliance.cases.store import EventKind
from tallystick.services.compliance.fraud_alerts.queries import find_fraud_alert
from tallystick.services.compliance.fraud_alerts.views import FraudAlertView
from tallystick.services.compliance.holds import require_held_payment
from tallystick.services.database.queries.payee_names import with_payee_names
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import AsOf, Case
from tallystick.services.database.visibility import Viewer
from tallystick.wallet.core import hold_builder
from tallystick.wallet.core.instruction_builder import PendingKey
from tallystick.wallet.core.outcomes import Expired, Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import WalletError

RULINGS: Final = {
    "let-go": Ruling.LET_GO,
    "deny": Ruling.DENY,
    "cancel": Ruling.CANCEL,
}
_RESOLVE_ACTIONS: Final = {
    Ruling.LET_GO: ResolveAction.RELEASE,
    Ruling.DENY: ResolveAction.DENY,
    Ruling.CANCEL: ResolveAction.CANCEL,
}
_HIT_MESSAGE: Final = "This payment cannot be released until a compliance officer has reviewed it."
_KINDS: Final[tuple[type[Decide | Resolve], ...]] = Decide, Resolve

log = structlog.get_logger("tallystick.books.pages")

PAGES: Final = PageTable()


class _CaseDetails(NamedTuple):
    """The review details and fraud score of a held payment, read from one database snapshot."""

    case: Case
    fraud_alert: FraudAlertView | None
    as_of: AsOf


@PAGES.add("GET /waiting/{digest}")
@PAGES.add("GET /waiting/{digest}/send", signs=True)
async def show_case_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the review page for the held payment named in the URL, with the accounts that may
    approve or deny it.
    """
    return await _render_case(page_request)


@PAGES.add("POST /waiting/{digest}", signs=True)
async def prepare_decision(page_request: PageRequest) -> web.StreamResponse:
    """Build the unsigned decision and render the page on which the reviewer signs it."""
    form = await read_submit_form(page_request)
    details = await page_request.run_query(_load_case, _parse_digest_param(page_request))
    if not can_submit_transactions(page_request):
        return await _render_case(
            page_request, "Your token does not allow decisions on this payment.", 403
        )
    case = details.case
    account_text = form.get("account", "").strip()
    ruling = RULINGS.get(form.get("verdict", ""))
    if ruling is None:
        raise bad_field_error("Choose a decision for this held payment.")
    if ruling is Ruling.LET_GO and await page_request.load_payment_hits(case.digest):
        return await _render_case(page_request, _HIT_MESSAGE, 409, account_text)
    fraud_choice = _disposition_from_form(page_request, form, details)
    if ruling is Ruling.LET_GO and FRAUD_CHOICES.get(fraud_choice):
        return await _render_case(
            page_request,
            "You cannot release a payment that you marked as fraud. Change one of your choices.",
            400,
            account_text,
        )
    try:
        is_required = bool(await _find_cases(page_request, case))
        reason = read_reason(page_request, form, is_required=is_required)
    except Refused as error:
        return await _render_case(page_request, "", 400, account_text, error.detail)
    try:
        draft = await _build_decision(page_request, case, ruling, parse_account(account_text))
    except Refused as error:
        return await _render_case(page_request, error.detail, 400, account_text)
    if draft is None:
        return redirect(f"/waiting/{case.digest.hex()}")
    await page_request.load_account_names([draft.account, case.payment.payer.account])
    return page_request.render_page(
        "decide_sign.html",
        signer=draft.account,
        case=case,
        verdict=form["verdict"],
        fraud=fraud_choice,
        reason=reason,
        until_ms=draft.valid_until_ms,
        **build_signing_template_values(page_request, draft),
    )


async def _find_cases(page_request: PageRequest, hold: Case) -> Sequence[int]:
    """Return the cases in which a held payment has an alert. Only officers get any."""
    payment, compliance = hold.payment, page_request.identity.compliance
    cases = await page_request.run_query(find_payment_cases, [payment], compliance)
    return cases.get(payment.place, ())


async def _save_reason(
    page_request: PageRequest, form: dict[str, str], draft: Decide | Resolve
) -> str:
    """Record a decision's reason in the payment's cases, or else in its customer's."""
    if not form.get("text"):
        return ""
    hold = await page_request.run_query(require_held_payment, draft.payment)
    if isinstance(draft, Decide):
        is_release = draft.verdict == Ruling.LET_GO
    else:
        is_release = draft.action == ResolveAction.RELEASE
    kind = EventKind.HOLD_RELEASE if is_release else EventKind.HOLD_DENIAL
    customer = hold.payment.customer or hold.payment.payer.account
    cases = await _find_cases(page_request, hold)
    return await save_reason(page_request, form, kind, hold.digest, customer, cases)


async def _build_decision(
    page_request: PageRequest, case: Case, ruling: Ruling, account: AccountId
) -> Decide | Resolve | None:
    """Build the unsigned decision: a `Resolve` for an instruction, and otherwise a `Decide`.

    Return None if the account has already made this decision on the instruction.
    """
    payment = case.payment
    asset = require_present(payment.asset, "held payment has no asset")
    if case.legs:
        total_minor = sum(leg.asked_minor or 0 for leg in case.legs if leg.asset == asset)
        payer = AccountId(payment.payer.account)
        payment_id = PaymentId(payment.id)
        pending_key = PendingKey(payer, payment_id, case.digest, asset.code, total_minor)
        draft, existing = await build_resolution(
            page_request, pending_key, _RESOLVE_ACTIONS[ruling], account
        )
        return draft if existing is None else None
    return hold_builder.build_hold_decision(
        page_request.terms,
        account=account,
        payment=TxDigest(case.digest),
        creditor=AccountId(require_present(payment.payee, "held payment has no payee").account),
        asset=asset.code,
        amount_minor=require_present(payment.asked_minor, "held payment has no amount"),
        ruling=ruling,
        id=PaymentId(token_bytes(32)),
        now_ms=page_request.now_ms,
        valid_for_ms=page_request.valid_for_ms,
    )


@PAGES.add("POST /waiting/{digest}/send", signs=True)
async def submit_decision(page_request: PageRequest) -> web.StreamResponse:
    """Submit the signed decision, then show the updated case.

    Resubmitting a decision is safe: it takes effect once. A fraud disposition in the same form is
    saved unless the decision fails. A resend does not save it, because it may have been changed.
    """
    form = await read_submit_form(page_request)
    try:
        draft, signed_decision = decode_signed_transaction(page_request, form, _KINDS)
    except Refused as refusal:
        return await _render_case(page_request, refusal.detail, 400)
    if draft.payment != _parse_digest_param(page_request):
        return await _render_case(
            page_request, "The signed decision is for a different payment.", 400
        )
    details = None
    fraud_choice = ""
    if form.get("fraud") and "again" not in form:
        details = await page_request.run_query(_load_case, _parse_digest_param(page_request))
        fraud_choice = _disposition_from_form(page_request, form, details)
    subject = f"submitted a decision on held payment {draft.payment.hex()}"
    await page_request.record_decision(subject)
    warning = await _save_reason(page_request, form, draft)
    status, error_message, height = await _send_decision(page_request, signed_decision, form)
    if warning:
        error_message = f"{error_message or 'Your decision was recorded.'} {warning}"
    if details is not None and fraud_choice and status != _REJECTED_STATUS:
        try:
            await save_user_disposition(
                page_request, details.case.payment.place, is_fraud=FRAUD_CHOICES[fraud_choice]
            )
        except OperationalError as error:
            log.warning("could not save the fraud disposition", error=str(error))
            error_message = (
                f"{error_message or 'Your decision was recorded.'} "
                "Your fraud disposition may not have been saved. Enter it again."
            )
    if error_message:
        return await _render_case(page_request, error_message, status)
    return redirect(f"/waiting/{draft.payment.hex()}?{MIN_HEIGHT}={height}")


async def _send_decision(
    page_request: PageRequest, signed: Signed, form: dict[str, str]
) -> tuple[int, str, int]:
    """Submit a decision. Return the HTTP status, an error message (empty on success) and the height
    of the decision's block.
    """
    try:
        outcome = await page_request.request.app[SUBMITTER].send(
            signed, page_request.identity.token
        )
    except WalletError as error:
        cause = describe_wallet_error(error)
        if is_refusal(error, form):
            return _REJECTED_STATUS, f"Your decision was not accepted. {cause}", 0
        return 202, f"{cause} {_UNCONFIRMED_MESSAGE}", 0
    except Exception:  # the decision may have been sent despite the error
        log.exception("unexpected error while submitting a decision")
        message = "An internal error occurred; see the books service's log."
        return 202, f"{message} {_UNCONFIRMED_MESSAGE}", 0
    if isinstance(outcome, Rejected):
        return _REJECTED_STATUS, outcome.reason.sentence, 0
    if isinstance(outcome, Expired):
        return _REJECTED_STATUS, EXPIRED_MESSAGE, 0
    if not isinstance(outcome, Settled):
        return 202, f"{outcome}. {_UNCONFIRMED_MESSAGE}", 0
    return 200, "", outcome.receipt.outcome.height


_REJECTED_STATUS: Final = 409
_UNCONFIRMED_MESSAGE: Final = "Your decision is not confirmed yet. Do not decide again."


def _disposition_from_form(
    page_request: PageRequest, form: dict[str, str], details: _CaseDetails
) -> str:
    """Return the reviewer's answer on the form to whether the payment was fraud.

    The answer is a key of `FRAUD_CHOICES`. It is "" if there is none, the payment has no fraud
    score, or the user may not record one.
    """
    choice = form.get("fraud", "")
    has_alert = details.fraud_alert is not None
    if choice in FRAUD_CHOICES and has_alert and can_record_disposition(page_request):
        return choice
    return ""


async def _render_case(
    page_request: PageRequest,
    error_message: str = "",
    status: int = 200,
    account_text: str = "",
    reason_error: str = "",
) -> web.Response:
    """Render the case page, after waiting for the block given by the `min_height` parameter."""
    digest = _parse_digest_param(page_request)
    details = await run_query(
        page_request.request,
        lambda snapshot: _load_case(with_payee_names(snapshot), page_request.viewer, digest),
    )
    can_decide = details.case.ended is None and can_submit_transactions(page_request)
    is_refresh = "HX-Request" in page_request.request.headers
    payer = details.case.payment.payer
    bank = ParticipantId(require_present(payer.participant, "held payment has no payer bank"))
    root_account = account_id(page_request.terms.chain, bank, 0)
    signers: tuple[bytes, ...] = ()
    if page_request.viewer.is_customer:
        signers = (payer.account,)
    elif can_decide and not is_refresh:
        signers = await fetch_reviewers(page_request, bank, root_account)
    return page_request.render_page(
        "case.html",
        details.as_of,
        status,
        case=details.case,
        hold_reasons=await load_hold_reasons(page_request, [details.case.payment]),
        decides=can_decide,
        is_officer=page_request.find_officer() is not None,
        case_numbers=await _find_cases(page_request, details.case),
        reason=page_request.template_values.get("submitted", {}).get("text", ""),
        reason_error=reason_error,
        text_max=TEXT_MAX,
        signers=signers,
        root=root_account,
        chosen=account_text,
        notice=details.fraud_alert,
        hits=await page_request.load_payment_hits(digest),
        judges=can_record_disposition(page_request),
        fault=error_message,
        is_unconfirmed=status == 202,
        poll=None if details.case.ended else f"/waiting/{digest.hex()}",
    )


def _load_case(snapshot: ReadSnapshot, viewer: Viewer, digest: bytes) -> _CaseDetails:
    case = require_held_payment(snapshot, viewer, digest)
    return _CaseDetails(case, find_fraud_alert(snapshot, viewer, case.payment), snapshot.as_of)


def _parse_digest_param(page_request: PageRequest) -> bytes:
    if not (digest := decode_digest(page_request.request.match_info["digest"])):
        raise Refused(RejectReason.NOT_FOUND, "No payment has this digest.")
    return digest
