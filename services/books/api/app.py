"""Assembles the books service's HTTP application from its routes and handlers, using the shared
server framework.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from aiohttp import web

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.error_responses import ErrorStyle
from tallystick.server.http.middleware import Handler, MiddlewareParts, make_application
from tallystick.server.http.openapi import OPENAPI, encode_document, openapi_document
from tallystick.server.http.route import Route
from tallystick.services.books.access_recorder import AccessRecorder
from tallystick.services.books.api import (
    access_log,
    cases,
    controls,
    event_streams,
    fraud_alerts,
    governance_changes,
    history,
    holds,
    payees,
    payment_requests,
    pending,
    queues,
    receipts,
    returns,
    statement_export,
    statement_proofs,
    status_handlers,
    table_export,
    user_data,
)
from tallystick.services.books.api.dependencies import BOOKS, BooksDependencies
from tallystick.services.books.api.routes import ABOUT, ROUTES
from tallystick.services.books.api.shard_routing import with_shard_check, with_shard_refusal
from tallystick.services.books.api.status_handlers import GAUGES, BooksGauges, watch_disk
from tallystick.services.books.api.webhook_events import LedgerEvents
from tallystick.services.books.webhooks.delivery import WebhookSender
from tallystick.services.books.webhooks.worker import Worker

HANDLERS: Final[Mapping[str, Handler]] = MappingProxyType(
    {
        "accounts": history.accounts,
        "balances": history.balances,
        "history": history.history,
        "payments": history.payments,
        "request_payments": payment_requests.request_payments,
        "returned": returns.returned,
        "payment_at": history.payment_at,
        "payment": history.payment,
        "waiting": holds.cases,
        "pending": pending.pending_payments,
        "changes": governance_changes.changes,
        "statement": statement_export.statement,
        "proven_statement": statement_proofs.proven_statement,
        "keep_proofs": statement_proofs.keep_proofs,
        "receipt": receipts.receipt,
        "receipt_at": receipts.receipt_at,
        "account_stream": event_streams.stream,
        "stream": event_streams.stream,
        "status": status_handlers.status,
        "clients": status_handlers.list_clients,
        "genesis": status_handlers.genesis,
        "healthz": status_handlers.healthz,
        "readyz": status_handlers.readyz,
        "metrics": status_handlers.metrics,
        "openapi": status_handlers.openapi,
        **user_data.USER_DATA_HANDLERS,
        **fraud_alerts.FRAUD_ALERT_HANDLERS,
        **controls.CONTROL_HANDLERS,
        **queues.QUEUE_HANDLERS,
        **payees.PAYEES_HANDLERS,
        **cases.CASE_HANDLERS,
        **access_log.ACCESS_LOG_HANDLERS,
    }
)

AGAIN: Final = "Try again in a moment."
VOICE: Final = ErrorStyle(
    titles={
        RejectReason.OVERLOADED: "The books service is overloaded.",
        RejectReason.QUOTA_SPENT: "Rate limit exceeded.",
        RejectReason.NOT_READY: "The books service is not ready for this request yet.",
    },
    nothing_done=AGAIN,
    outcome_open=AGAIN,
    failed="Internal error in the books service; see its log for the cause.",
    stopped="The books service cannot reach its database or is shutting down.",
)
"""Wording of error responses. The books service accepts no payments, so every request can be
retried.
"""


def make_books_app(
    parts: BooksDependencies,
    front: MiddlewareParts,
    routes: Sequence[Route] = ROUTES,
    handlers: Mapping[str, Handler] = HANDLERS,
) -> web.Application:
    """Create the aiohttp application that serves `routes`. Web pages can be added to it before it
    starts.
    """
    routes = with_shard_refusal(routes)
    handlers = with_shard_check(routes, access_log.with_logged_views(handlers))
    app = make_application(front, routes, handlers)
    app[access_log.RECORDER] = AccessRecorder(parts.books)
    app[BOOKS] = parts
    app[GAUGES] = BooksGauges(parts.registry)
    watch_disk(parts.registry, parts.books.database)
    app[OPENAPI] = encode_document(openapi_document(routes, parts.version, ABOUT))
    app[statement_proofs.PROVING] = statement_proofs.new_proof_limiter()
    app[table_export.EXPORTS] = table_export.new_export_limiter()
    app[event_streams.STREAMS] = event_streams.Streams(parts.watch, parts.quiet_s)
    app.cleanup_ctx.append(_run_webhook_worker)
    app.on_shutdown.append(event_streams.end_streams)
    app.on_cleanup.append(event_streams.stop_block_polling)
    return app


async def _run_webhook_worker(app: web.Application) -> AsyncIterator[None]:
    """Run the webhook delivery worker for the lifetime of the application."""
    parts = app[BOOKS]
    sending = app[user_data.SENDING] = WebhookSender(parts.webhooks)
    if not parts.webhooks:
        yield
        await sending.close()
        return
    books = parts.books
    worker = Worker(books.database, books.keys, LedgerEvents(books), sending)
    await worker.start()
    yield
    await worker.stop()
