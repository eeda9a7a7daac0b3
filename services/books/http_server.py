"""Assembles the books service's HTTPS server from its authentication, database, API and web
pages.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from aiohttp import web
from prometheus_client import CollectorRegistry

from tallystick.common.background_tasks import in_background
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.governance_records import APPOINTMENT
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.network.wire.transactions import Instruction, Redeem, Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.server.http.expiry_monitor import expiring_clients, watch_expiring
from tallystick.server.http.https_server import ApiServer
from tallystick.server.http.metrics import RequestMeters
from tallystick.server.http.middleware import MiddlewareParts
from tallystick.server.http.request_ids import current
from tallystick.server.http.version import release
from tallystick.server.process.credential_expiry import CredentialKind, Expiry, expiry_of
from tallystick.server.process.metrics import ProcessMetrics
from tallystick.server.ratelimit.quotas import Quotas
from tallystick.server.ratelimit.settings import limits_of
from tallystick.services.books.api import bounds
from tallystick.services.books.api.app import AGAIN, HANDLERS, VOICE, make_books_app
from tallystick.services.books.api.block_waiters import BlockWatcher
from tallystick.services.books.api.dependencies import BOOKS, BooksDependencies
from tallystick.services.books.api.routes import ROUTES
from tallystick.services.books.api.viewer_scopes import viewer_of
from tallystick.services.books.cache.factory import open_query_cache
from tallystick.services.books.cases.filing import run_filing
from tallystick.services.books.config import BooksConfig
from tallystick.services.books.credentials import credentials_of
from tallystick.services.books.database import Database, write_when_reachable
from tallystick.services.books.ethereum.rpc_route import ETHEREUM, ethereum_handlers
from tallystick.services.books.key_reconciliation import check_at_startup, prepare
from tallystick.services.books.node_limits import UsageReader
from tallystick.services.books.payment_messages import MessageSource
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.shard import adopt_shard
from tallystick.services.books.time_zones import zone_of
from tallystick.services.books.web import IssuerSignIn, TokenSignIn
from tallystick.services.books.web.account_controls import USAGE
from tallystick.services.books.web.routes import add_pages
from tallystick.services.personal_data.vault import Vault, open_vault
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.payee_credential import Badge
from tallystick.wallet.core.payment_request import PaymentRequest2
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.transport.request_ids import request_id
from tallystick.wallet.verification.payee_credentials import RootKeyCache
from tallystick.wallet.verification.split_signers import check_split_signer


def expiring_of_books(config: BooksConfig) -> Iterator[Expiry]:
    """Yield the expiry of each credential in the books service's configuration."""
    yield from expiry_of(CredentialKind.CERTIFICATE, config.name, config.tls_certificate)
    yield from expiry_of(CredentialKind.TOKEN, config.name, config.token)
    yield from expiring_clients(config.principals)


PAY_S: Final = 30.0
"""How long a web page waits for a payment's final outcome."""
KEYS_S: Final = 10.0
"""How long a web page waits for the nodes to return a bank's keys."""
REVIEWERS_S: Final = 3.0
"""How long the review page waits for the nodes to prove a bank's appointed reviewers."""


@dataclass(slots=True)
class BooksServer:
    """The books service's HTTPS server. After `start`, `port` is the port that it listens on."""

    server: ApiServer
    vault: Vault
    host: str
    port: int

    async def start(self) -> None:
        self.port = await self.server.start(self.host, self.port)

    async def stop(self) -> None:
        await self.server.stop()
        self.vault.close()


async def build_books_server(
    config: BooksConfig, source: Path, database: Database, messages: MessageSource | None = None
) -> BooksServer:
    """Build the server from the configuration loaded from `source`.

    Raises `OperationalError` naming any file that cannot be used.
    """
    try:
        network = await asyncio.to_thread(NetworkFile.load, config.network)
    except BadFile as error:
        raise OperationalError(f"{source}: network: {error}") from None
    genesis = network.genesis
    vault = open_vault(config, source)
    await write_when_reachable(database, initialize_books, genesis)
    await database.keep(adopt_shard, genesis, config.banks)
    await prepare(Books(database, genesis, vault=vault))
    await check_at_startup(Books(database, genesis, vault=vault))
    await database.sweep()
    registry = CollectorRegistry()
    ProcessMetrics(registry)
    chain = chain_of(genesis_hash(genesis))
    credentials = credentials_of(config, source, chain, registry)
    context = credentials.context(config.tls_certificate, config.tls_key)
    secret = await asyncio.to_thread(config.tls_key.read_bytes)
    memory = open_query_cache(
        config.cache, config.cache_mb, source.parent, secret, genesis, registry
    )
    books = Books(database, genesis, memory, vault, network, messages)
    limited = {route.name for route in (*ROUTES, ETHEREUM)} | {"page"}
    limits = limits_of(config, source.parent, chain, limited, registry)
    front = MiddlewareParts(
        credentials.gate(config.metrics_open),
        Quotas(config.requests_per_s, 1, 1, time.monotonic, AGAIN, limits.rules, limits.leases),
        RequestMeters(registry),
        credentials,
        VOICE,
    )
    parts = BooksDependencies(
        books=books,
        watch=BlockWatcher(books),
        name=config.name,
        zone=zone_of(config.time_zone),
        registry=registry,
        version=release(),
        webhooks=config.webhooks,
    )
    routes, handlers = (*ROUTES, ETHEREUM), {**HANDLERS, **ethereum_handlers(parts)}
    app = make_books_app(parts, front, routes, handlers)
    app.cleanup_ctx.append(_file_alerts)
    watch_expiring(app, registry, lambda: expiring_of_books(config))
    sign_in = TokenSignIn(credentials.tokens, viewer_of)
    tokens, issuers = credentials.tokens, None
    if tokens is not None:
        issuers = IssuerSignIn(credentials.issuers, tokens, viewer_of, unix_ms)
    pays = PaymentSubmitter(network)
    add_pages(app, books, sign_in, secret, config.time_zone, pays=pays, issuers=issuers)
    app[USAGE] = UsageReader(network, config.token).__call__
    server = ApiServer(app, context, bounds.CONNECTIONS_MAX)
    return BooksServer(server, vault, config.api_host, config.api_port)


async def _file_alerts(app: web.Application) -> AsyncIterator[None]:
    """File new alerts in cases for the lifetime of the application."""
    filing = in_background(run_filing(app[BOOKS].books), "case filing")
    yield
    filing.cancel()
    await asyncio.wait([filing])


@dataclass(frozen=True, slots=True)
class PaymentSubmitter:
    """Submits transactions that users sign in the web pages to any available node."""

    network: NetworkFile
    root_keys: RootKeyCache = field(default_factory=dict)

    async def check_badge(self, badge: Badge, token: str) -> None:
        """Verify a payee credential. Bank keys fetched from the nodes are cached for all users."""
        async with Wallet(self.network, token=token) as wallet:
            wallet.badges.remembered = self.root_keys
            await wallet.badges.check(badge, KEYS_S)

    async def check_split(self, request: PaymentRequest2, token: str) -> None:
        """Verify that a current key of the payee signed a request's split."""
        async with Wallet(self.network, token=token) as wallet:
            await check_split_signer(wallet.endpoints, wallet.checker, request, KEYS_S)

    async def reviewers(self, bank: int, token: str) -> tuple[bytes, ...]:
        """Return the accounts of the bank's appointed reviewers."""
        async with Wallet(self.network, token=token) as wallet, asyncio.timeout(REVIEWERS_S):
            record = await wallet.record(f"appointed/{bank}")
        return () if record.value is None else APPOINTMENT.decode(record.value).deciders

    async def send(self, signed: Signed, token: str) -> Outcome:
        """Submit a signed transaction and return its outcome.

        If the same payment was already sent with this id, return the original outcome.
        """
        wallet = Wallet(self.network, None, signed.reference.account, token)
        with request_id(current() or ""):  # so that nodes log the same request id
            async with wallet:
                transaction = decode(signed.raw)
                # This service may lag by more than the two days for which the ledger keeps an id.
                if isinstance(transaction, Instruction):  # it can stay pending for weeks
                    try:
                        return await wallet.send_unless_paid(signed, PAY_S, wait="ordered")
                    except Held as held:
                        return held.outcome
                if isinstance(transaction, Transfer | Redeem):
                    return await wallet.send_unless_paid(signed, PAY_S)
                outcome = await wallet.send(signed, timeout_s=PAY_S)
                return await wallet.first_outcome(transaction, outcome)
