"""Assembles the books service's HTTP application from its routes and handlers, using the shared
server framework.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from aiohttp import web

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.error_responses import ErrorStyle
from tallystick.server.http.middleware import Handler, MiddlewareDependencies, make_application
from tallystick.server.http.openapi import OPENAPI, build_openapi_document, encode_document
from tallystick.server.http.route import Route
from tallystick.services.books.api import event_streams, table_export
from tallystick.services.books.api.access_recorder import AccessRecorder
from tallystick.services.books.api.dependencies import BOOKS, BooksDependencies
from tallystick.services.books.api.shard_routing import document_wrong_shard_error, with_shard_check
from tallystick.services.books.app import status_handlers
from tallystick.services.books.app.routes import ABOUT, ROUTES
from tallystick.services.books.app.status_handlers import GAUGES, BooksGauges, register_disk_gauge
from tallystick.services.books.compliance.cases import access_log_routes as access_log
from tallystick.services.books.compliance.cases import routes as cases
from tallystick.services.books.compliance.controls import routes as controls
from tallystick.services.books.compliance.fraud_alerts import routes as fraud_alerts
from tallystick.services.books.compliance.holds import routes as holds
from tallystick.services.books.governance import routes as governance_changes
from tallystick.services.books.history import receipt_routes as receipts
from tallystick.services.books.history import routes as history
from tallystick.services.books.payments.approvals import routes as approvals
from tallystick.services.books.payments.pending import routes as pending
from tallystick.services.books.payments.requests import routes as payment_requests
from tallystick.services.books.payments.returns import routes as returns
from tallystick.services.books.people import routes as payees
from tallystick.services.books.people import user_data_routes as user_data
from tallystick.services.books.statements import proof_routes as statement_proofs
from tallystick.services.books.statements import routes as statement_export
from tallystick.services.books.treasury.queues import routes as queues
from tallystick.services.books.webhooks.delivery import WebhookSender
from tallystick.services.books.webhooks.events import LedgerEvents
from tallystick.services.books.webhooks.worker import WebhookWorker

HANDLERS: Final[Mapping[str, Handler]] = MappingProxyType(
    {
        "accounts": history.list_accounts,
        "balances": history.get_balances,
        "history": history.get_history,
        "payments": history.get_payments,
        "request_payments": payment_requests.list_request_payments,
        "returned": returns.get_returned_amounts,
        "payment_at": history.get_payment_at_position,
        "payment": history.get_payment_by_id,
        "waiting": holds.list_held_payments,
        "pending": pending.list_pending_payments,
        "changes": governance_changes.list_governance_changes,
        "statement": statement_export.get_statement,
        "proven_statement": statement_proofs.get_proven_statement,
        "keep_proofs": statement_proofs.enable_account_proofs,
        "receipt": receipts.get_receipt_by_id,
        "receipt_at": receipts.get_receipt_at_position,
        "account_stream": event_streams.stream_events,
        "stream": event_streams.stream_events,
        "status": status_handlers.get_status,
        "clients": status_handlers.list_clients,
        "genesis": status_handlers.get_genesis,
        "healthz": status_handlers.healthz,
        "readyz": status_handlers.readyz,
        "metrics": status_handlers.get_metrics,
        "openapi": status_handlers.get_openapi,
        **user_data.USER_DATA_HANDLERS,
        **fraud_alerts.FRAUD_ALERT_HANDLERS,
        **controls.CONTROL_HANDLERS,
        **queues.QUEUE_HANDLERS,
        **payees.PAYEES_HANDLERS,
        **approvals.APPROVAL_HANDLERS,
        **cases.CASE_HANDLERS,
        **access_log.ACCESS_LOG_HANDLERS,
    }
)

RETRY_ADVICE: Final = "Try again in a moment."
ERROR_STYLE: Final = ErrorStyle(
    titles={
        RejectReason.OVERLOADED: "The books service is overloaded.",
        RejectReason.QUOTA_SPENT: "Rate limit exceeded.",
        RejectReason.NOT_READY: "The books service is not ready for this request yet.",
    },
    no_effect_note=RETRY_ADVICE,
    unknown_outcome_note=RETRY_ADVICE,
    failed="Internal error in the books service; see its log for the cause.",
    stopped="The books service cannot reach its database or is shutting down.",
)
"""Wording of error responses. The books service accepts no payments, so every request can be
retried.
"""


def make_books_app(
    deps: BooksDependencies,
    middleware_parts: MiddlewareDependencies,
    routes: Sequence[Route] = ROUTES,
    handlers: Mapping[str, Handler] = HANDLERS,
) -> web.Application:
    """Create the aiohttp application that serves `routes`. Web pages can be added to it before it
    starts.
    """
    routes = document_wrong_shard_error(routes)
    handlers = with_shard_check(routes, access_log.with_access_logging(handlers))
    app = make_application(middleware_parts, routes, handlers)
    app[access_log.RECORDER] = AccessRecorder(deps.books)
    app[BOOKS] = deps
    app[GAUGES] = BooksGauges(deps.registry)
    register_disk_gauge(deps.registry, deps.books.database)
    app[OPENAPI] = encode_document(build_openapi_document(routes, deps.version, ABOUT))
    app[statement_proofs.PROOF_LIMITER] = statement_proofs.create_proof_limiter()
    app[table_export.EXPORTS] = table_export.create_export_limiter()
    app[event_streams.STREAMS] = event_streams.StreamRegistry(deps.block_watcher, deps.quiet_s)
    app.cleanup_ctx.append(_run_webhook_worker)
    app.on_shutdown.append(event_streams.end_streams)
    app.on_cleanup.append(event_streams.stop_block_polling)
    return app


async def _run_webhook_worker(app: web.Application) -> AsyncIterator[None]:
    """Run the webhook delivery worker for the lifetime of the application."""
    deps = app[BOOKS]
    sender = app[user_data.WEBHOOK_SENDER] = WebhookSender(deps.webhooks)
    if not deps.webhooks:
        yield
        await sender.close()
        return
    books = deps.books
    worker = WebhookWorker(books.database, books.keys, LedgerEvents(books), sender)
    await worker.start()
    yield
    await worker.stop()
