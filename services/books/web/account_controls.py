"""An account's controls page: its limit rows with their usage, customer, restrictions and incoming
findings, and the buttons that restrict it. Only its bank and the supervisor may open it.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import reduce
from operator import or_
from secrets import token_bytes
from typing import Final

from aiohttp import web

from tallystick.contracts.aml.explanations import restrictions_text
from tallystick.contracts.aml.measures import MEASURES
from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import LimitRow, Period, RestrictionFlag
from tallystick.services.books.api.dependencies import ask
from tallystick.services.books.node_limits import AccountUsage, RowUsage
from tallystick.services.books.queries.blocked_amounts import blocked_amounts
from tallystick.services.books.queries.customers import Customer, customer_of
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.incoming_findings import IncomingPage, incoming_findings
from tallystick.services.books.queries.limit_findings import amount_text
from tallystick.services.books.queries.limit_rows import KnownLimitSet, limit_sets_in_force
from tallystick.services.books.queries.name_lookup import (
    parties,
    require_readable_account,
)
from tallystick.services.books.queries.payee_names import for_people, named
from tallystick.services.books.queries.restrictions import (
    KnownRestriction,
    restriction_history,
    restrictions_in_force,
)
from tallystick.services.books.queries.versions import ControlQuery
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Page, Party
from tallystick.services.books.visibility import ControlDetail, Viewer
from tallystick.services.books.web import control_signing
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core import control_builder
from tallystick.wallet.core.tx_builder import Terms

USAGE: Final[web.AppKey[Callable[[bytes], Awaitable[AccountUsage | None]]]] = web.AppKey("usage")

ACTIONS: Final = {
    "review": (RestrictionFlag.REVIEW, "Put under review", "Every outgoing payment needs review."),
    "stop-debits": (RestrictionFlag.NO_DEBITS, "Stop debits", "No payment can leave."),
    "stop-credits": (RestrictionFlag.NO_CREDITS, "Stop credits", "No payment can arrive."),
    "close": (RestrictionFlag.CLOSED, "Close", "No payment can leave or arrive."),
}
"""The flag, label and effect of each button."""
HISTORY_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class AccountControls:
    """What the books service knows about an account's controls."""

    holder: Party
    customer: Customer | None
    limit_sets: tuple[KnownLimitSet, ...]
    restrictions: tuple[KnownRestriction, ...]
    uncleared: frozenset[bytes]
    """The references of the amounts that must be decided in a case, and not lifted here."""
    history: Page[KnownRestriction]
    incoming: IncomingPage


async def show(visit: PageRequest) -> web.StreamResponse:
    """Render the controls of the account in the URL."""
    account = parse_account(visit.request.match_info["account"])
    found = await ask(visit.request, _load, visit.viewer, account)
    read_usage = visit.request.app.get(USAGE)
    usage = None if read_usage is None else await read_usage(account)
    used = {
        (each.asset, each.source, each.measure, each.period, each.per_customer): each
        for each in (usage.limits if usage else ())
    }

    def usage_of(limit_set: KnownLimitSet, row: LimitRow) -> RowUsage | None:
        owner = limit_set.asset.code, limit_set.source.name.lower()
        period = Period(row.period).name.lower()
        return used.get((*owner, MEASURES[row.measure].name, period, row.per_customer))

    return visit.page(
        "account_controls.html",
        found.history.as_of,
        controls=found,
        usage_of=usage_of,
        has_usage=usage is not None,
        signers=await control_signing.signers(visit),
        actions=ACTIONS,
    )


async def prepare(visit: PageRequest) -> web.StreamResponse:
    """Build the `Restrict` for the pressed button, and render the page on which it is signed."""
    form = await control_signing.read_bank_form(visit)
    account = parse_account(visit.request.match_info["account"])
    found = await visit.ask(_load, account)
    add = lift = control_builder.NO_FLAGS
    if form.get("action") in ACTIONS:
        add, title, effect = ACTIONS[form["action"]]
        whole_customer, reference = form.get("scope") == "customer", bytes(32)
    else:
        lifted = _lifted(found, form)
        lift = reduce(or_, (entry.flags for entry in lifted))
        whole_customer, reference = bool(lifted[0].customer), lifted[0].reference
        freed = [amount_text(entry.asset)(entry.amount_minor) for entry in lifted if entry.asset]
        title, effect = "Lift restriction", f"Lifts: {restrictions_text(lift)}."
        effect += f" Frees {' and '.join(freed)}." if freed else ""
    if whole_customer and found.customer is None:
        raise Refused(RejectReason.BAD_FIELD, "This account is not linked to a customer.")
    draft = control_builder.restrict(
        Terms.of(visit.pages.books.genesis),
        account=parse_account(form.get("signer", "")),
        holder=AccountId(account),
        add=add,
        lift=lift,
        whole_customer=whole_customer,
        reference=reference,
        id=PaymentId(token_bytes(32)),
        now_ms=visit.now_ms,
        valid_for_ms=control_signing.VALID_MS,
    )
    facts = [
        *[("Name", found.holder.name or "")] * bool(found.holder.name),
        ("Account", account.hex()),
        ("Applies to", "All accounts of the customer" if whole_customer else "This account only"),
        ("Effect", effect),
    ]
    back = f"/accounts/{account.hex()}/controls"
    return control_signing.sign_page(visit, draft, title, facts, back)


def _lifted(controls: AccountControls, form: Mapping[str, str]) -> list[KnownRestriction]:
    """Return the bank's restrictions under the reference that the form names, in all assets."""
    lifted = [
        entry
        for entry in controls.restrictions
        if form.get("lift")
        == f"{'customer' if entry.customer else 'account'}:{entry.reference.hex()}"
        and not entry.by_authority
    ]
    if not lifted:
        raise Refused(
            RejectReason.BAD_FIELD,
            "Your bank has no such restriction in force. Only the freeze authority can lift an "
            "order.",
        )
    if lifted[0].reference in controls.uncleared:
        raise Refused(RejectReason.BAD_FIELD, "Clear the screening hit in its case first.")
    return lifted


def _load(look: ReadSnapshot, viewer: Viewer, account: bytes) -> AccountControls:
    number = require_readable_account(look, viewer, account)
    holder = named(for_people(look), viewer, parties(look, [number]))[number]
    if not viewer.may_see_controls(ControlDetail.RESTRICTIONS, holder.participant, account):
        raise Refused(RejectReason.FORBIDDEN, "This page is for banks and supervisors.")
    everything = ControlQuery(account=account, limit=LIMIT_MAX)
    latest = ControlQuery(account=account, limit=HISTORY_MAX)
    sets = limit_sets_in_force(look, viewer, everything).lines
    return AccountControls(
        holder=holder,
        customer=customer_of(look, viewer, account),
        limit_sets=tuple(sorted(sets, key=lambda each: (each.asset.code, each.source))),
        restrictions=restrictions_in_force(look, viewer, everything).lines,
        uncleared=frozenset(
            each.restriction.reference
            for each in blocked_amounts(look, viewer, account)
            if each.hits and each.step != "release"
        ),
        history=restriction_history(look, viewer, latest),
        incoming=incoming_findings(look, viewer, latest),
    )
