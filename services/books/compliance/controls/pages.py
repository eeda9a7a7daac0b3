"""An account's controls page: its limit rows with their usage, customer, restrictions and incoming
findings, and the buttons that restrict it. Only its bank and the regulator may open it.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import reduce
from operator import or_
from secrets import token_bytes
from typing import Final

from aiohttp import web

from tallystick.contracts.aml.explanations import format_restrictions
from tallystick.contracts.aml.measures import MEASURES
from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import LimitRow, Period, RestrictionFlag
from tallystick.services.books.api.dependencies import run_query
from tallystick.services.books.compliance.controls.node_limits import AccountUsage, RowUsage
from tallystick.services.books.payments import control_signing
from tallystick.services.books.payments.decision_reasons import read_reason
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.compliance.cases.actions import TEXT_MAX
from tallystick.services.compliance.cases.blocked_amount_queries import build_blocked_amounts
from tallystick.services.compliance.cases.freezes import FREEZE_FLAGS
from tallystick.services.compliance.cases.restriction_causes import find_restriction_cases
from tallystick.services.compliance.limits.incoming_findings import (
    IncomingPage,
    list_incoming_findings,
)
from tallystick.services.compliance.restrictions import (
    Customer,
    IndexedRestriction,
    find_active_restrictions,
    find_customer,
    list_active_restrictions,
    list_restriction_history,
)
from tallystick.services.database.queries.filters import LIMIT_MAX
from tallystick.services.database.queries.limit_findings import make_amount_formatter
from tallystick.services.database.queries.limit_rows import IndexedLimitSet, list_active_limit_sets
from tallystick.services.database.queries.name_lookup import (
    parties_by_number,
    require_readable_account,
)
from tallystick.services.database.queries.payee_names import attach_payee_names, with_payee_names
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Page, Party
from tallystick.services.database.visibility import ControlDetail, Viewer
from tallystick.wallet.core import control_builder

USAGE: Final[web.AppKey[Callable[[bytes], Awaitable[AccountUsage | None]]]] = web.AppKey("usage")

ACTIONS: Final = {
    "review": (RestrictionFlag.REVIEW, "Put under review", "Every outgoing payment needs review."),
    "stop-debits": (RestrictionFlag.NO_DEBITS, "Stop debits", "No payment can leave."),
    "stop-credits": (RestrictionFlag.NO_CREDITS, "Stop credits", "No payment can arrive."),
    "freeze": (FREEZE_FLAGS, "Freeze", "No payment can leave or arrive until this is lifted."),
    "close": (
        RestrictionFlag.CLOSED,
        "Close the account",
        "Marks it as closed. No payment can leave or arrive.",
    ),
}
"""The flag, label and effect of each choice."""
HISTORY_MAX: Final = 20

PAGES: Final = PageTable()


@dataclass(frozen=True, slots=True)
class AccountControls:
    """What the books service knows about an account's controls."""

    holder: Party
    customer: Customer | None
    limit_sets: tuple[IndexedLimitSet, ...]
    restrictions: tuple[IndexedRestriction, ...]
    uncleared: frozenset[bytes]
    """The references of the amounts that must be decided in a case, and not lifted here."""
    history: Page[IndexedRestriction]
    incoming: IncomingPage


@PAGES.add("GET /accounts/{account}/controls")
async def show_account_controls_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the controls of the account in the URL."""
    return await _render_controls(page_request)


async def load_restriction_names(
    page_request: PageRequest, restrictions: Sequence[IndexedRestriction]
) -> None:
    """Name the accounts to which these restrictions apply, and their signers."""
    accounts = {account for item in restrictions for account in item.accounts[:3]}
    await page_request.load_account_names(
        accounts | {item.actor.account for item in restrictions if item.actor}
    )


async def _render_controls(
    page_request: PageRequest, reason_error: str = "", form: Mapping[str, str] | None = None
) -> web.Response:
    account = page_request.path_account
    controls = await run_query(
        page_request.request, _load_account_controls, page_request.viewer, account
    )
    read_usage = page_request.request.app.get(USAGE)
    usage = None if read_usage is None else await read_usage(account)
    row_usages = usage.limits if usage else ()
    usage_by_row = {
        (row.asset, row.source, row.measure, row.period, row.per_customer): row
        for row in row_usages
    }

    def find_row_usage(limit_set: IndexedLimitSet, row: LimitRow) -> RowUsage | None:
        source = limit_set.source.name.lower()
        period = Period(row.period).name.lower()
        measure = MEASURES[row.measure].name
        return usage_by_row.get((limit_set.asset.code, source, measure, period, row.per_customer))

    listed, officer = (*controls.restrictions, *controls.history.lines), page_request.find_officer()
    await load_restriction_names(page_request, listed)
    return page_request.render_page(
        "account_controls.html",
        controls.history.as_of,
        400 if reason_error else 200,
        causes=await page_request.run_query(
            lambda snapshot, _: find_restriction_cases(snapshot, officer, listed) if officer else {}
        ),
        is_officer=officer is not None,
        reason_error=reason_error,
        typed=form or {},
        text_max=TEXT_MAX,
        controls=controls,
        usage_of=find_row_usage,
        has_usage=usage is not None,
        signers=await control_signing.list_signers(page_request),
        actions=ACTIONS,
    )


@PAGES.add("POST /accounts/{account}/controls", signs=True)
async def prepare_restriction(page_request: PageRequest) -> web.StreamResponse:
    """Build the `Restrict` for the pressed button, and render the page on which it is signed."""
    form = await control_signing.read_bank_form(page_request)
    account = page_request.path_account
    controls = await page_request.run_query(_load_account_controls, account)
    is_freeze = form.get("action") == "freeze" and "lift" not in form
    try:
        reason = read_reason(page_request, form, is_required=is_freeze)
    except Refused as error:
        return await _render_controls(page_request, error.detail, form)
    flags_to_add = flags_to_lift = control_builder.NO_FLAGS
    if form.get("action") in ACTIONS and "lift" not in form:
        flags_to_add, title, effect = ACTIONS[form["action"]]
        whole_customer = form.get("scope") == "customer"
        reference = bytes(32)
    else:
        restrictions = _find_restrictions_to_lift(controls, form)
        flags_to_lift = reduce(or_, (entry.flags for entry in restrictions))
        whole_customer = bool(restrictions[0].customer)
        reference = restrictions[0].reference
        freed_amounts = [
            make_amount_formatter(entry.asset)(entry.amount_minor)
            for entry in restrictions
            if entry.asset
        ]
        title = "Lift restriction"
        effect = f"Lifts: {format_restrictions(flags_to_lift)}."
        if freed_amounts:
            effect += f" Frees {' and '.join(freed_amounts)}."
    if whole_customer and controls.customer is None:
        raise bad_field_error("This account is not linked to a customer.")
    draft = control_builder.build_restrict_transaction(
        page_request.terms,
        account=parse_account(form.get("signer", "")),
        holder=AccountId(account),
        add=flags_to_add,
        lift=flags_to_lift,
        whole_customer=whole_customer,
        reference=reference,
        id=PaymentId(token_bytes(32)),
        now_ms=page_request.now_ms,
        valid_for_ms=page_request.valid_for_ms,
    )
    await page_request.load_account_names([account])
    facts: list[control_signing.Fact] = [
        ("Account", account),
        ("Applies to", "All accounts of the customer" if whole_customer else "This account only"),
        ("Effect", effect),
    ]
    back_url = f"/accounts/{account.hex()}/controls"
    return control_signing.render_sign_page(page_request, draft, title, facts, back_url, reason)


def _find_restrictions_to_lift(
    controls: AccountControls, form: Mapping[str, str]
) -> list[IndexedRestriction]:
    """Return the bank's restrictions under the reference that the form names, in all assets."""
    restrictions = []
    for entry in controls.restrictions:
        scope = "customer" if entry.customer else "account"
        if form.get("lift") == f"{scope}:{entry.reference.hex()}" and not entry.by_authority:
            restrictions.append(entry)
    if not restrictions:
        raise bad_field_error(
            "Your bank has no such restriction in force. Only the freeze authority can lift an "
            "order."
        )
    if restrictions[0].reference in controls.uncleared:
        raise bad_field_error("Clear the screening hit in its case first.")
    return restrictions


def _load_account_controls(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes
) -> AccountControls:
    number = require_readable_account(snapshot, viewer, account)
    parties = attach_payee_names(
        with_payee_names(snapshot), viewer, parties_by_number(snapshot, [number])
    )
    holder = parties[number]
    if not viewer.can_see_controls(ControlDetail.RESTRICTIONS, holder.participant, account):
        raise Refused(RejectReason.FORBIDDEN, "This page is for banks and regulators.")
    full_query = ControlQuery(account=account, limit=LIMIT_MAX)
    history_query = ControlQuery(account=account, limit=HISTORY_MAX)
    limit_sets = list_active_limit_sets(snapshot, viewer, full_query).lines
    restrictions = list_active_restrictions(snapshot, viewer, full_query).lines
    # A lift frees every asset under its reference, also one beyond this page.
    references = [entry.reference for entry in restrictions if entry.amount_minor]
    blocks = find_active_restrictions(snapshot, viewer, account, references)
    return AccountControls(
        holder=holder,
        customer=find_customer(snapshot, viewer, account),
        limit_sets=tuple(
            sorted(limit_sets, key=lambda limit_set: (limit_set.asset.code, limit_set.source))
        ),
        restrictions=restrictions,
        uncleared=frozenset(
            blocked.restriction.reference
            for blocked in build_blocked_amounts(snapshot, viewer, blocks)
            if blocked.hit and blocked.step != "release"
        ),
        history=list_restriction_history(snapshot, viewer, history_query),
        incoming=list_incoming_findings(snapshot, viewer, history_query),
    )
