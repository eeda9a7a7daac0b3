"""Assembles the components that answer inquiries."""

from tallystick.common.clock import unix_ms
from tallystick.services.iso.delivery.offer_statuses import OfferStatuses
from tallystick.services.iso.delivery.responses import GatewayResponses
from tallystick.services.iso.inquiries.payment_finder import PaymentFinder
from tallystick.services.iso.inquiries.received_statuses import ReceivedStatuses
from tallystick.services.iso.inquiries.refund_statuses import RefundStatuses
from tallystick.services.iso.inquiries.requested_statuses import RequestedStatuses
from tallystick.services.iso.inquiries.responder import InquiryHandler, NoticeSender
from tallystick.services.iso.inquiries.shared_reads import SharedReads
from tallystick.services.iso.inquiries.stored_statuses import StoredStatuses
from tallystick.services.iso.payment.ledger_components import Ledger
from tallystick.services.iso.payment.payment_processor import PaymentProcessor
from tallystick.services.iso.reports.account_reports import Reporter
from tallystick.services.iso.reports.report_pages import ReportPages


def build_inquiry_handler(
    reporter: Reporter,
    ledger: Ledger,
    processor: PaymentProcessor,
    responses: GatewayResponses,
    sender: NoticeSender,
    incoming: OfferStatuses,
) -> InquiryHandler:
    """Return the handler, and have `responses` confirm stored statuses before it repeats them."""
    books, bank, writer = reporter.books, reporter.bank, reporter.by
    vault, wallet = incoming.offers.vault, ledger.wallet
    statuses = StoredStatuses(vault, responses, ledger, processor, books)
    responses.find_corrections = statuses.find_corrections

    def create_finder() -> PaymentFinder:
        """Each finder batches its own reads, so that no recall waits for status requests."""
        reads = SharedReads(books.database, vault, statuses, ledger, processor)
        return PaymentFinder(reads, ledger.forms)

    received = ReceivedStatuses(vault, bank, writer.agent)
    finder = create_finder()
    refunds = RefundStatuses(finder, processor.refunds, ledger.refusals)
    requested = RequestedStatuses(books, finder, received, incoming, refunds)
    return InquiryHandler(
        vault,
        create_finder(),
        reporter,
        ledger,
        sender,
        writer,
        wallet.account,
        requested,
        incoming.offers,
        ReportPages(books.database, vault, responses, unix_ms),
    )
