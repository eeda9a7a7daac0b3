"""The HTTP interface of the books: its routes, each with its handler, in the frame that all our servers share."""

from collections.abc import AsyncIterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from aiohttp import web

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.error_responses import Voice
from tallystick.server.http.middleware import Front, Handler, make_frame
from tallystick.server.http.openapi import OPENAPI, encode_document, openapi_document
from tallystick.server.http.route import Route
from tallystick.services.books.api import (
    event_streams,
    fraud_alerts,
    governance_changes,
    history,
    holds,
    payees,
    payment_requests,
    receipts,
    returns,
    statement_export,
    statement_proofs,
    status_handlers,
    table_export,
    user_data,
)
from tallystick.services.books.api.dependencies import BOOKS, BooksParts
from tallystick.services.books.api.routes import ABOUT, ROUTES
from tallystick.services.books.api.status_handlers import GAUGES, BooksGauges, watch_disk
from tallystick.services.books.api.webhook_events import LedgerEvents
from tallystick.services.books.webhooks.delivery import Sending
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
        "changes": governance_changes.changes,
        "statement": statement_export.statement,
        "proven_statement": statement_proofs.proven_statement,
        "keep_proofs": statement_proofs.keep_proofs,
        "receipt": receipts.receipt,
        "receipt_at": receipts.receipt_at,
        "account_stream": event_streams.stream,
        "stream": event_streams.stream,
        "status": status_handlers.status,
        "genesis": status_handlers.genesis,
        "healthz": status_handlers.healthz,
        "readyz": status_handlers.readyz,
        "metrics": status_handlers.metrics,
        "openapi": status_handlers.openapi,
        **user_data.KEPT_HANDLERS,
        **fraud_alerts.NOTICES_HANDLERS,
        **payees.PAYEES_HANDLERS,
    }
)

AGAIN: Final = "Ask again in a moment."
VOICE: Final = Voice(
    titles={
        RejectReason.OVERLOADED: "The books are busy.",
        RejectReason.QUOTA_SPENT: "The quota is spent.",
        RejectReason.NOT_READY: "The books cannot answer that yet.",
    },
    nothing_done=AGAIN,
    outcome_open=AGAIN,
    failed="The books failed to answer; their log has the cause.",
    stopped="The books' database does not answer, or they stop.",
)
"""How refusals are worded: the books take no payments, so any request may be repeated."""


def make_books_app(
    parts: BooksParts,
    front: Front,
    routes: Sequence[Route] = ROUTES,
    handlers: Mapping[str, Handler] = HANDLERS,
) -> web.Application:
    """The application that serves `routes`, and whatever pages are added to it before it starts."""
    app = make_frame(front, routes, handlers)
    app[BOOKS] = parts
    app[GAUGES] = BooksGauges(parts.registry)
    watch_disk(parts.registry, parts.books.database)
    app[OPENAPI] = encode_document(openapi_document(routes, parts.version, ABOUT))
    app[statement_proofs.PROVING] = statement_proofs.new_proving_room()
    app[table_export.EXPORTS] = table_export.new_room()
    app[event_streams.STREAMS] = event_streams.Streams(parts.watch, parts.quiet_s)
    app.cleanup_ctx.append(_tell_webhooks)
    app.on_shutdown.append(event_streams.end_streams)
    app.on_cleanup.append(event_streams.stop_watching)
    return app


async def _tell_webhooks(app: web.Application) -> AsyncIterator[None]:
    """While the books are served, webhooks are told what happens."""
    parts = app[BOOKS]
    sending = app[user_data.SENDING] = Sending(parts.webhooks)
    if not parts.webhooks:
        yield
        await sending.close()
        return
    books = parts.books
    worker = Worker(books.database, books.keys, LedgerEvents(books), sending)
    await worker.start()
    yield
    await worker.stop()
