"""The page on which officers release or seize the amounts that a case's hits have blocked."""

from collections.abc import Mapping, Sequence
from secrets import token_bytes
from typing import Final, NamedTuple

from aiohttp import hdrs, web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import Subject
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.books.api.case_filters import case_number
from tallystick.services.books.api.dependencies import ask
from tallystick.services.books.case_views import CaseFile
from tallystick.services.books.cases.seizures import (
    PlannedSeizure,
    SeizureAccounts,
    plan_seizure,
    planned_seizure,
)
from tallystick.services.books.officer import Officer, officer_of
from tallystick.services.books.payee_directory import resolve_payee
from tallystick.services.books.queries.blocked_amounts import BlockedAmount, blocked_in_case
from tallystick.services.books.queries.cases import case_file
from tallystick.services.books.queries.limit_findings import amount_text
from tallystick.services.books.queries.payee_names import for_people
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.web import control_signing
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core import control_builder, hold_builder
from tallystick.wallet.core.tx_builder import Terms

_CHANGED: Final = "The amount or the decision on its hit has changed. Check the next step below."


class _Amount(NamedTuple):
    blocked: BlockedAmount
    plan: PlannedSeizure | None


async def show(visit: PageRequest) -> web.StreamResponse:
    """Render a case's blocked amounts, each with its next step."""
    return await _page(visit)


async def act(visit: PageRequest) -> web.StreamResponse:
    """Prepare a seizure, or render the signing page of a release, an endorsement or a seizure."""
    officer, form = _officer(visit), await control_signing.read_bank_form(visit)
    case, amounts = await visit.ask(lambda look, _: _load(look, visit))
    under_reference = [
        amount
        for amount in amounts
        if amount.blocked.restriction.reference.hex() == form.get("reference")
    ]
    named = (
        amount
        for amount in under_reference
        if form.get("asset") in (None, amount.blocked.asset.code)
    )
    blocked, plan = next(named, (None, None))
    action, number = form.get("action"), case.summary.number
    try:
        if blocked is None or blocked.step != ("release" if action == "release" else "seize"):
            return await _page(visit, _CHANGED)
        if action == "release":
            released = [amount.blocked for amount in under_reference]
            return _release_page(visit, released, parse_account(form.get("signer", "")), number)
        if action == "plan":
            accounts = await _chosen_accounts(visit, form)
            await plan_seizure(visit.pages.books, officer, number, blocked, accounts, visit.now_ms)
            return web.Response(status=303, headers={hdrs.LOCATION: _path(number)})
    except Refused as refused:
        return await _page(visit, refused.detail or refused.reason.sentence, form)
    if plan is None or plan.failure:
        return await _page(visit, _CHANGED)
    return _seizure_page(visit, blocked, plan, number)


async def _chosen_accounts(visit: PageRequest, form: Mapping[str, str]) -> SeizureAccounts:
    sender, cosigner = (parse_account(form.get(name, "")) for name in ("signer", "cosigner"))
    creditor = await visit.ask(resolve_payee, form.get("creditor", "").strip())
    return SeizureAccounts(sender, cosigner, creditor.account)


def _release_page(
    visit: PageRequest, released: Sequence[BlockedAmount], signer: AccountId, number: int
) -> web.Response:
    """Render the signing page that frees all amounts under one reference."""
    blocked = released[0]
    draft = control_builder.restrict(
        Terms.of(visit.pages.books.genesis),
        account=signer,
        holder=AccountId(blocked.account),
        lift=RestrictionFlag.BLOCK_AMOUNT,
        reference=blocked.restriction.reference,
        id=PaymentId(token_bytes(32)),
        now_ms=visit.now_ms,
        valid_for_ms=control_signing.VALID_MS,
    )
    amounts = (amount_text(entry.asset)(entry.restriction.amount_minor) for entry in released)
    title = f"Release {' and '.join(amounts)}"
    effect = "The customer can spend the amount again. The declined payment is not repeated."
    facts = ("Account", blocked.account.hex()), ("Effect", effect)
    return control_signing.sign_page(visit, draft, title, facts, _path(number))


def _seizure_page(
    visit: PageRequest, blocked: BlockedAmount, plan: PlannedSeizure, number: int
) -> web.Response:
    """Render the signing page for the signature that a seizure still lacks."""
    seize = plan.transaction
    amount = amount_text(blocked.asset)(seize.amount_minor)
    facts = [("From", seize.holder.hex()), ("To blocked account", seize.creditor.hex())]
    if plan.is_endorsed:
        facts.append(("Endorsed by", seize.cosigner.hex()))
        return control_signing.sign_page(visit, seize, f"Seize {amount}", facts, _path(number))
    endorsement = hold_builder.attest(
        Terms.of(visit.pages.books.genesis),
        account=AccountId(seize.cosigner),
        payment=plan.digest,
        subject=Subject.ENDORSEMENT,
        value=1,
        basis=ZERO,
        now_ms=visit.now_ms,
        valid_for_ms=seize.valid_until_ms - visit.now_ms,
    )
    facts.append(("Digest of the seizure", plan.digest.hex()))
    title = f"Endorse the seizure of {amount}"
    return control_signing.sign_page(visit, endorsement, title, facts, _path(number))


async def _page(
    visit: PageRequest, fault: str = "", typed: Mapping[str, str] | None = None
) -> web.Response:
    _officer(visit)
    case, amounts = await ask(visit.request, lambda look: _load(for_people(look), visit))
    await visit.pages.recorder.view(visit.viewer, _path(case.summary.number), "", visit.now_ms)
    return visit.page(
        "blocked_amounts.html",
        case.as_of,
        400 if fault else 200,
        case=case,
        amounts=amounts,
        signers=await control_signing.signers(visit),
        fault=fault,
        typed=typed or {},
    )


def _load(look: ReadSnapshot, visit: PageRequest) -> tuple[CaseFile, list[_Amount]]:
    officer, number = _officer(visit), case_number(visit.request.match_info["number"])
    case = case_file(look, officer, number)
    return case, [
        _Amount(each, planned_seizure(look, officer, number, each, visit.now_ms))
        for each in blocked_in_case(look, officer.viewer, case)
    ]


def _officer(visit: PageRequest) -> Officer:
    return officer_of(visit.viewer, compliance=visit.identity.compliance)


def _path(number: int) -> str:
    return f"/cases/{number}/blocked"
