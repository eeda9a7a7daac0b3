"""The HTTP interface of the books: its routes, each with its handler, in the frame that all our servers share."""

from collections.abc import AsyncIterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from aiohttp import web

from tallystick.network.wire.reasons import RejectReason
from tallystick.node.api.frame import Front, Handler, make_frame
from tallystick.node.api.openapi import openapi_document
from tallystick.node.api.operating import OPENAPI, encode_document
from tallystick.node.api.problems import Voice
from tallystick.node.api.route import Route
from tallystick.node.books.api import (
    changes,
    exporting,
    histories,
    keeping,
    notices,
    operating,
    payees,
    proving,
    receipts,
    requests,
    returns,
    streaming,
    table_files,
    waiting,
)
from tallystick.node.books.api.operating import GAUGES, BooksGauges, watch_disk
from tallystick.node.books.api.parts import BOOKS, BooksParts
from tallystick.node.books.api.routes import ABOUT, ROUTES
from tallystick.node.books.api.webhook_events import LedgerEvents
from tallystick.node.books.telling.sending import Sending
from tallystick.node.books.telling.worker import Worker

HANDLERS: Final[Mapping[str, Handler]] = MappingProxyType(
    {
        "accounts": histories.accounts,
        "balances": histories.balances,
        "history": histories.history,
        "payments": histories.payments,
        "request_payments": requests.request_payments,
        "returned": returns.returned,
        "payment_at": histories.payment_at,
        "payment": histories.payment,
        "waiting": waiting.cases,
        "changes": changes.changes,
        "statement": exporting.statement,
        "proven_statement": proving.proven_statement,
        "keep_proofs": proving.keep_proofs,
        "receipt": receipts.receipt,
        "receipt_at": receipts.receipt_at,
        "account_stream": streaming.stream,
        "stream": streaming.stream,
        "status": operating.status,
        "genesis": operating.genesis,
        "healthz": operating.healthz,
        "readyz": operating.readyz,
        "metrics": operating.metrics,
        "openapi": operating.openapi,
        **keeping.KEPT_HANDLERS,
        **notices.NOTICES_HANDLERS,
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
    app[proving.PROVING] = proving.new_proving_room()
    app[table_files.EXPORTS] = table_files.new_room()
    app[streaming.STREAMS] = streaming.Streams(parts.watch, parts.quiet_s)
    app.cleanup_ctx.append(_tell_webhooks)
    app.on_shutdown.append(streaming.end_streams)
    app.on_cleanup.append(streaming.stop_watching)
    return app


async def _tell_webhooks(app: web.Application) -> AsyncIterator[None]:
    """While the books are served, webhooks are told what happens."""
    parts = app[BOOKS]
    sending = app[keeping.SENDING] = Sending(parts.webhooks)
    if not parts.webhooks:
        yield
        await sending.close()
        return
    books = parts.books
    worker = Worker(books.database, books.keys, LedgerEvents(books), sending)
    await worker.start()
    yield
    await worker.stop()
