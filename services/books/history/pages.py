"""The payment list, the payment detail page and receipt downloads."""

from typing import Final, NamedTuple

from aiohttp import hdrs, web

from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.proofs.receipts import Receipt, Status
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Change, ChangeAsset, ChangeBank
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.books.api.dependencies import run_query
from tallystick.services.books.compliance.fraud_alerts.pages import can_record_disposition
from tallystick.services.books.compliance.fraud_alerts.queries import find_fraud_alert
from tallystick.services.books.compliance.fraud_alerts.views import FraudAlertView
from tallystick.services.books.database.cursor import LedgerPosition, parse_position
from tallystick.services.books.database.markers import MarkerFilter
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.store.access_log import AccessAction
from tallystick.services.books.database.view_models import AsOf, IndexedPayment, SignedChange, Usage
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.history.resubmissions import find_resubmission
from tallystick.services.books.payments.control_signing import can_sign
from tallystick.services.books.payments.duplicate_check import BEFORE
from tallystick.services.books.payments.instructions import (
    SignedInstruction,
    load_signed_instruction,
)
from tallystick.services.books.payments.queue_option import QueueOffer, build_queue_offer
from tallystick.services.books.queries import (
    ChangeQuery,
    get_allowance,
    get_payment,
    list_asset_codes,
    list_governance_changes,
    list_payments,
)
from tallystick.services.books.queries.entry_advice import advice_for_entry
from tallystick.services.books.queries.payee_names import with_payee_names
from tallystick.services.books.queries.payment_refs import REFUNDS_SHOWN_MAX, list_refunds
from tallystick.services.books.queries.receipt_redaction import (
    can_read_receipt,
    fetch_visible_receipt,
)
from tallystick.services.books.web.list_filters import parse_list_filters
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest

CHANGE_KINDS: Final = tuple(NUMBER_BY_KIND[kind] for kind in (Change, ChangeBank, ChangeAsset))
LIMIT_SHOWING_REASONS: Final = (
    RejectReason.CAP_PER_PAYMENT,
    RejectReason.ROLLING_TOTAL,
    RejectReason.MISSING_RULE,
    RejectReason.A_PERSON_DECIDES,
)
"""Every hold for review is included, so that the page does not reveal which rule caused it."""

PAGES: Final = PageTable()


@PAGES.add("GET /payments")
async def show_payments_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the filtered list of payments, newest first."""
    assets = await page_request.run_query(list_asset_codes)
    filters = parse_list_filters(
        page_request.request.query,
        await page_request.pages.books.load_banks(),
        page_request.pages.zone,
        assets,
        MarkerFilter.REJECTIONS,
    )
    page = await page_request.run_query(list_payments, filters.query)
    return page_request.render_page(
        "payments.html",
        page.as_of,
        page=page,
        filters=filters,
        path="/payments",
    )


@PAGES.add("GET /payments/{place}/receipt", log=AccessAction.EXPORT)
async def download_receipt(page_request: PageRequest) -> web.StreamResponse:
    """Send a payment's receipt, which can be verified offline, if the user may access it."""
    position = parse_position(page_request.request.match_info["place"])
    receipt = await page_request.run_query(_load_receipt, position)
    disposition = f'attachment; filename="receipt-{position}.json"'
    return web.Response(
        body=receipt_to_bytes(receipt),
        content_type="application/json",
        headers={hdrs.CONTENT_DISPOSITION: disposition},
    )


def _load_receipt(snapshot: ReadSnapshot, viewer: Viewer, position: LedgerPosition) -> Receipt:
    return fetch_visible_receipt(snapshot, viewer, get_payment(snapshot, viewer, position))


class _PaymentPageData(NamedTuple):
    """Data for the payment detail page, read from one database snapshot."""

    as_of: AsOf
    payment: IndexedPayment
    changes: tuple[SignedChange, ...]
    refunds: tuple[LedgerPosition, ...]
    remaining_limit: Usage | None
    fraud_alert: FraudAlertView | None
    resubmission: IndexedPayment | None
    instruction: SignedInstruction | None
    offer: QueueOffer | None


@PAGES.add("GET /payments/{place}", "GET /payments/{place}/verdict")
async def show_payment_page(page_request: PageRequest) -> web.StreamResponse:
    """Render a payment's outcome, the recommended next step and its details.

    After a payment, the redirect passes the receipt's height as `min_height`. Otherwise a lagging
    replica would report that the payment does not exist.
    """
    position = parse_position(page_request.request.match_info["place"])

    def load_page_data(snapshot: ReadSnapshot) -> _PaymentPageData:
        payment = get_payment(with_payee_names(snapshot), page_request.viewer, position)
        change_query = ChangeQuery(
            before=LedgerPosition(position.height, position.index + 1), limit=1
        )
        change_lines = (
            list_governance_changes(snapshot, page_request.viewer, change_query).lines
            if payment.kind in CHANGE_KINDS
            else ()
        )
        return _PaymentPageData(
            snapshot.as_of,
            payment,
            tuple(change for change in change_lines if change.place == position),
            list_refunds(snapshot, position),
            _find_remaining_allowance(snapshot, page_request.viewer, payment),
            find_fraud_alert(snapshot, page_request.viewer, payment),
            find_resubmission(
                with_payee_names(snapshot),
                page_request.viewer,
                payment.payer.account,
                payment,
            ),
            load_signed_instruction(with_payee_names(snapshot), page_request.viewer, payment),
            build_queue_offer(snapshot, page_request.viewer, payment),
        )

    data = await run_query(page_request.request, load_page_data)
    payment = data.payment
    hold_outcome = payment.hold_outcome
    offer = data.offer
    offer_advice = offer.advice if offer else None
    return page_request.render_page(
        "payment.html",
        data.as_of,
        payment=payment,
        changes=data.changes,
        refunds=data.refunds,
        refunds_max=REFUNDS_SHOWN_MAX,
        still=data.remaining_limit,
        notice=data.fraud_alert,
        judges=can_record_disposition(page_request),
        sequel=data.resubmission,
        signed=data.instruction,
        settled=payment.status is Status.SETTLED,
        before=BEFORE in page_request.request.query,
        has_ended=hold_outcome is not None and hold_outcome.ended is not None,
        has_receipt=can_read_receipt(page_request.viewer, payment),
        uetr=parse_uetr_id(payment.id),
        advice=offer_advice or advice_for_entry(payment),
        queue_url=offer.url if offer is not None and can_sign(page_request) else None,
    )


def _find_remaining_allowance(
    snapshot: ReadSnapshot, viewer: Viewer, payment: IndexedPayment
) -> Usage | None:
    """Return the payer's remaining limit if the viewer owns the account, and the payment is held or
    exceeded a basic limit. After another reason, it would suggest that a retry will succeed.
    """
    payer = payment.payer
    if (
        payment.reason not in LIMIT_SHOWING_REASONS
        or payment.asset is None
        or payer.participant is None
    ):
        return None
    if not viewer.owns(payer.account, payer.participant):
        return None
    return get_allowance(snapshot, viewer, payer.account, payment.asset.code)
