"""Pages on which a user enters or pastes the terms of a deal, compares them and commits to them.

Terms are sent in form bodies, never in URLs. Attempts have the same ids as the SDK's, so a deal
that was committed elsewhere is not committed again.
"""

from collections.abc import Mapping, Sequence
from datetime import time
from typing import Final, NamedTuple

from aiohttp import web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Leg
from tallystick.services.books.payee_directory import resolve_payee
from tallystick.services.books.queries.instructions import instruction_of, legs_of
from tallystick.services.books.queries.pending import (
    PendingPayment,
    PendingQuery,
    TermDifference,
    pending_payments,
    term_differences,
)
from tallystick.services.books.queries.rejection_advice import money
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.amount_input import normalize_typed_amount
from tallystick.services.books.web.browser_signatures import read_submit_form
from tallystick.services.books.web.duplicate_check import next_attempt
from tallystick.services.books.web.payment_form import (
    ATTEMPTS_MAX,
    VALID_MS,
    payment_form_options,
    redirect_to_duplicate,
)
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.signed_actions import network_terms, redirect, sign_page
from tallystick.wallet.core import instruction_builder as build
from tallystick.wallet.core.deal import Deal, LegTerms, attempt_id, deal_of, wire_legs
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.tabular.date_parser import parse_datetime

_LEG_FIELDS: Final = ("payer", "payee", "amount", "asset")
_LABELS: Final = {"amount_minor": "amount", "leg": "whole leg"}


class Difference(NamedTuple):
    """One term in which two sides of a deal differ, as text."""

    term: str
    committed: str
    offered: str


async def form(visit: PageRequest) -> web.StreamResponse:
    """Render the forms for pasting the text of a deal and for entering its terms."""
    return await _render_form(visit, {})


async def review(visit: PageRequest) -> web.StreamResponse:
    """Show the terms and their text, and compare them with the side that is already committed."""
    said = await read_submit_form(visit)
    if "add" in said:
        return await _render_form(visit, said, more_legs=1)
    terms = await network_terms(visit)
    try:
        deal = Deal.read(said["text"]) if "text" in said else await _entered(visit, terms, said)
        draft = _draft(visit, terms, wire_legs(deal, terms), deal, deal.payers[0])
    except Refused as refused:
        return await _render_form(visit, said, refused.detail)
    legs = await visit.ask(legs_of, draft)
    committed = await visit.ask(_committed_side, deal)
    found = () if committed is None else term_differences(committed.instruction, draft)
    payers = {leg.payer.account: leg.payer for leg in legs}
    if committed is not None:
        del payers[committed.payer.account]
    return visit.page(
        "deal.html",
        deal=deal,
        legs=legs,
        committed=committed,
        differences=[] if committed is None else describe_differences(visit, committed, found),
        signers=[it for it in payers.values() if visit.viewer.owns(it.account, it.participant)],
    )


async def prepare(visit: PageRequest) -> web.StreamResponse:
    """Render the signing page for a commitment, or redirect to the one that was already made."""
    said = await read_submit_form(visit)
    try:
        deal, account = Deal.read(said.get("text", "")), parse_account(said.get("account", ""))
        legs = wire_legs(deal, await network_terms(visit))
        return await _commit(visit, deal, legs, account, "/deals")
    except Refused as refused:
        return await _render_form(visit, said, refused.detail)


async def commit_to_side(
    visit: PageRequest, side: Instruction, account: AccountId, back: str
) -> web.Response:
    """Render the signing page for exactly the terms that the counterparty has committed."""
    return await _commit(visit, deal_of(side, await network_terms(visit)), side.legs, account, back)


def describe_differences(
    visit: PageRequest, committed: PendingPayment, found: Sequence[TermDifference]
) -> list[Difference]:
    """Write each difference with formatted amounts and times."""
    terms = Terms.of(visit.pages.books.genesis)
    offered_assets = {each.leg: each.offered for each in found if each.field == "asset"}

    def written(each: TermDifference, value: str | None, is_offered: bool) -> str:
        if value is None:
            return "None"
        if each.leg is None:
            milliseconds = int(value) % 1_000
            return visit.pages.zone.when(int(value)) + (
                f".{milliseconds:03}" if milliseconds else ""
            )
        if each.field != "amount_minor":
            return value
        asset = (is_offered and offered_assets.get(each.leg)) or committed.legs[each.leg].asset.code
        return f"{money(int(value), terms.decimals(asset))} {asset}"

    return [
        Difference(
            "Deadline"
            if each.leg is None
            else f"Leg {each.leg + 1}: {_LABELS.get(each.field, each.field)}",
            written(each, each.committed, False),
            written(each, each.offered, True),
        )
        for each in found
    ]


async def _commit(
    visit: PageRequest, deal: Deal, legs: Sequence[Leg], account: AccountId, back: str
) -> web.Response:
    ids = (attempt_id(deal, number) for number in range(ATTEMPTS_MAX))
    id_, made = await visit.ask(next_attempt, account, ids)
    if made is None:
        draft = _draft(visit, await network_terms(visit), legs, deal, account, id_)
        return sign_page(visit, draft, "commit", legs=await visit.ask(legs_of, draft), back=back)
    earlier = await visit.ask(instruction_of, made)
    if earlier is None or earlier.instruction.legs != tuple(legs):
        detail = (
            f"This account has already committed other terms under this name (payment "
            f"{made.place}). Cancel that commitment if it is pending, or use a new name."
        )
        raise Refused(RejectReason.ALREADY_COMMITTED, detail)
    if made.waited is not None:
        return redirect(f"/pending/{made.waited.digest.hex()}")
    return redirect_to_duplicate(made.place)


def _draft(
    visit: PageRequest,
    terms: Terms,
    legs: Sequence[Leg],
    deal: Deal,
    account: AccountId,
    id_: PaymentId | None = None,
) -> Instruction:
    return build.instruction(
        terms,
        legs,
        account=account,
        id=id_ or attempt_id(deal, 0),
        now_ms=visit.now_ms,
        valid_for_ms=min(VALID_MS, terms.max_validity_ms),
        settle_by_ms=deal.settle_by_ms,
        request=deal.name_hash,
    )


def _committed_side(look: ReadSnapshot, viewer: Viewer, deal: Deal) -> PendingPayment | None:
    """Return the pending side with this deal's name and payers, if the viewer is a party to it."""
    wanted = PendingQuery(state=PendingState.COUNTERPARTY, request=deal.name_hash)
    while True:
        page = pending_payments(look, viewer, wanted)
        for each in page.lines:
            if {leg.debtor for leg in each.instruction.legs} == set(deal.payers):
                return each
        if page.next is None:
            return None
        wanted = PendingQuery(state=wanted.state, request=wanted.request, after=page.next)


async def _entered(visit: PageRequest, terms: Terms, said: Mapping[str, str]) -> Deal:
    """Build a deal from the form's fields. A leg without accounts and amount is ignored."""
    legs: list[LegTerms] = []
    for number in range(_leg_count(said)):
        payer, payee, amount, asset = (said.get(f"{it}{number}", "").strip() for it in _LEG_FIELDS)
        if not (payer or payee or amount):
            continue
        try:
            amount = normalize_typed_amount(amount, asset, terms.decimals(terms.known_asset(asset)))
            debtor, creditor = [await visit.ask(resolve_payee, each) for each in (payer, payee)]
            legs.append((AccountId(debtor.account), AccountId(creditor.account), amount, asset))
        except Refused as refused:
            raise Refused(refused.reason, f"Leg {number + 1}: {refused.detail}") from None
    try:
        deadline = parse_datetime(said.get("settle_by", ""), default_time=time())
    except Refused:
        detail = "Enter the deadline as a date and time, such as 2026-12-23T17:00."
        raise Refused(RejectReason.BAD_FIELD, detail) from None
    deadline = deadline.replace(tzinfo=deadline.tzinfo or visit.pages.zone.info)
    return Deal(said.get("name", "").strip(), legs, deadline)


def _leg_count(said: Mapping[str, str]) -> int:
    return max(2, sum(f"amount{number}" in said for number in range(bounds.LEGS_MAX)))


async def _render_form(
    visit: PageRequest, said: Mapping[str, str], fault: str = "", more_legs: int = 0
) -> web.Response:
    as_of, _, assets = await visit.ask(payment_form_options)
    return visit.page(
        "deal_form.html",
        as_of,
        400 if fault else 200,
        said=said,
        assets=assets,
        fault=fault,
        leg_count=min(bounds.LEGS_MAX, _leg_count(said) + more_legs),
        legs_max=bounds.LEGS_MAX,
    )
