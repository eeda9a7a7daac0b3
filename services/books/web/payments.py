"""The payment list, the payment detail page and receipt downloads."""

from typing import Final, NamedTuple

from aiohttp import hdrs, web

from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.proofs.receipts import Receipt, Status
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Change
from tallystick.network.wire.transactions.codec import NUMBER_OF
from tallystick.services.books.api.dependencies import ask
from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.books.fraud_views import FraudAlertView
from tallystick.services.books.markers import Markers
from tallystick.services.books.queries import (
    ChangeQuery,
    allowance,
    asset_codes,
    governance_changes_page,
    payment,
    payments,
)
from tallystick.services.books.queries.entry_advice import advice_for_entry
from tallystick.services.books.queries.fraud_alerts import fraud_alert_for
from tallystick.services.books.queries.instructions import SignedInstruction, instruction_of
from tallystick.services.books.queries.payee_names import for_people
from tallystick.services.books.queries.payment_refs import REFUNDS_SHOWN_MAX, refunds_of
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.receipt_redaction import may_have_receipt, receipt_for
from tallystick.services.books.view_models import AsOf, KnownPayment, SignedChange, Usage
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.control_signing import can_sign
from tallystick.services.books.web.duplicate_check import BEFORE
from tallystick.services.books.web.fraud_alerts import can_record_disposition
from tallystick.services.books.web.list_filters import parse_list_filters
from tallystick.services.books.web.queue_option import QueueOffer, offer_to_queue
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.resubmissions import find_resubmission

CHANGE: Final = NUMBER_OF[Change]
SHOWS_LIMIT: Final = (
    RejectReason.CAP_PER_PAYMENT,
    RejectReason.ROLLING_TOTAL,
    RejectReason.MISSING_RULE,
    RejectReason.A_PERSON_DECIDES,
)
"""Every hold for review is included, so that the page does not reveal which rule caused it."""


async def listed(visit: PageRequest) -> web.StreamResponse:
    """Render the filtered list of payments, newest first."""
    genesis = visit.pages.books.genesis
    assets = await visit.ask(asset_codes)
    filters = parse_list_filters(
        visit.request.query, genesis, visit.pages.zone, assets, Markers.REJECTIONS
    )
    page = await visit.ask(payments, filters.wanted)
    return visit.page(
        "payments.html",
        page.as_of,
        page=page,
        filters=filters,
        path="/payments",
        genesis=genesis,
    )


async def receipt(visit: PageRequest) -> web.StreamResponse:
    """Send a payment's receipt, which can be verified offline, if the user may access it."""
    place = parse_place(visit.request.match_info["place"])
    found = await visit.ask(_receipt, place)
    name = f'attachment; filename="receipt-{place}.json"'
    return web.Response(
        body=receipt_to_bytes(found),
        content_type="application/json",
        headers={hdrs.CONTENT_DISPOSITION: name},
    )


def _receipt(look: ReadSnapshot, viewer: Viewer, place: Place) -> Receipt:
    return receipt_for(look, viewer, payment(look, viewer, place))


class _Page(NamedTuple):
    """Data for the payment detail page, read from one database snapshot."""

    as_of: AsOf
    payment: KnownPayment
    changes: tuple[SignedChange, ...]
    refunds: tuple[Place, ...]
    still: Usage | None
    notice: FraudAlertView | None
    sequel: KnownPayment | None
    signed: SignedInstruction | None
    offer: QueueOffer | None


async def one(visit: PageRequest) -> web.StreamResponse:
    """Render a payment's outcome, the recommended next step and its details.

    After a payment, the redirect passes the receipt's height as `min_height`. Otherwise a lagging
    replica would report that the payment does not exist.
    """
    place = parse_place(visit.request.match_info["place"])

    def work(look: ReadSnapshot) -> _Page:
        found = payment(for_people(look), visit.viewer, place)
        its = ChangeQuery(before=Place(place.height, place.index + 1), limit=1)
        lines = (
            governance_changes_page(look, visit.viewer, its).lines if found.kind == CHANGE else ()
        )
        return _Page(
            look.as_of,
            found,
            tuple(each for each in lines if each.place == place),
            refunds_of(look, place),
            _allowance(look, visit.viewer, found),
            fraud_alert_for(look, visit.viewer, found),
            find_resubmission(for_people(look), visit.viewer, found.payer.account, found),
            instruction_of(for_people(look), visit.viewer, found),
            offer_to_queue(look, visit.viewer, found),
        )

    page = await ask(visit.request, work)
    as_of, found, changes, refunds, still, notice, sequel, signed, offer = page
    return visit.page(
        "payment.html",
        as_of,
        payment=found,
        changes=changes,
        refunds=refunds,
        refunds_max=REFUNDS_SHOWN_MAX,
        still=still,
        notice=notice,
        judges=can_record_disposition(visit),
        sequel=sequel,
        signed=signed,
        settled=found.status is Status.SETTLED,
        before=BEFORE in visit.request.query,
        has_ended=found.waited is not None and found.waited.ended is not None,
        has_receipt=may_have_receipt(visit.viewer, found),
        uetr=parse_uetr_id(found.id),
        advice=(offer and offer.advice) or advice_for_entry(found),
        queue_url=offer.url if offer is not None and can_sign(visit) else None,
    )


def _allowance(look: ReadSnapshot, viewer: Viewer, found: KnownPayment) -> Usage | None:
    """Return the payer's remaining limit if the viewer owns the account, and the payment is held or
    exceeded a basic limit. After another reason, it would suggest that a retry will succeed.
    """
    payer = found.payer
    if found.reason not in SHOWS_LIMIT or found.asset is None or payer.participant is None:
        return None
    if not viewer.owns(payer.account, payer.participant):
        return None
    return allowance(look, viewer, payer.account, found.asset.code)
