"""Assembles and runs the gateway (`tallystick iso run`): store, wallet, folders and HTTPS
server.
"""

import asyncio
import ctypes
import fcntl
import os
import socket
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

from aiohttp import web
from prometheus_client import CollectorRegistry

from tallystick.common.address import HostPort
from tallystick.common.clock import unix_ms
from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.error_responses import problem
from tallystick.server.http.https_server import ApiServer
from tallystick.server.http.metrics import RequestMeters
from tallystick.server.http.middleware import Handler, MiddlewareParts
from tallystick.server.process.metrics import ProcessMetrics
from tallystick.server.process.supervisor import Supervisor, run_service, tune_collector
from tallystick.server.ratelimit.quotas import Quotas
from tallystick.services.books.config import BooksConfig, database_url
from tallystick.services.books.config import load_config as load_books
from tallystick.services.books.credentials import credentials_of
from tallystick.services.books.database import Database, open_database, write_when_reachable
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.shard import adopt_shard
from tallystick.services.books.shard_access import check_service_bank
from tallystick.services.books.time_zones import zone_of
from tallystick.services.iso import store_ownership
from tallystick.services.iso.account_reports import Reporter
from tallystick.services.iso.api import VOICE, ApiParts, make_iso_app
from tallystick.services.iso.config import IsoConfig
from tallystick.services.iso.duplicate_check import DuplicateCheck
from tallystick.services.iso.file_claims import FileClaims
from tallystick.services.iso.identity import identify
from tallystick.services.iso.inbox import Inbox
from tallystick.services.iso.inquiries import InquiryHandler
from tallystick.services.iso.intake import Intake
from tallystick.services.iso.interbank.atomic_folder import AtomicFolder
from tallystick.services.iso.interbank.composition import GatewayFiles, open_interbank
from tallystick.services.iso.interbank.handovers import Handovers
from tallystick.services.iso.interbank.inbound_delivery import InboundDelivery
from tallystick.services.iso.interbank.lost_messages import LostMessages
from tallystick.services.iso.message_index import MessageIndexer
from tallystick.services.iso.message_lookup import StoredMessages
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.iso.monitor import Monitor
from tallystick.services.iso.network_rules import NetworkRules
from tallystick.services.iso.notifications import Notifier
from tallystick.services.iso.outbox import FolderOutbox
from tallystick.services.iso.payment_attempts import PaymentAttempts
from tallystick.services.iso.payment_finder import PaymentFinder
from tallystick.services.iso.payment_processor import Ledger, PaymentProcessor
from tallystick.services.iso.payment_signer import PaymentSigner, longest_hold_ms
from tallystick.services.iso.pending_watch import PendingWatch
from tallystick.services.iso.refusal_markers import Refusals
from tallystick.services.iso.responses import GatewayResponses
from tallystick.services.iso.returns import Returns
from tallystick.services.iso.routing import DirectoryRouter
from tallystick.services.iso.screening import MessageScreening
from tallystick.services.iso.store_setup import prepare_store
from tallystick.services.iso.token_file import TokenFile
from tallystick.services.iso.worker import GatewayWorker, WorkerParts
from tallystick.services.personal_data.payee_directory import accounts_for
from tallystick.services.personal_data.vault import Vault, open_vault
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.transport.secret_file import read_secret_text

LOCK: Final = ".hub.lock"
"""The lock file that keeps a second gateway from using the same folder."""

REQUESTS_PER_S: Final = 500
"""The request rate limit per principal."""
CACHE_KB: Final = 8 * 1024
"""Size of SQLite's page cache. Messages are written once and in order, so a larger cache would only
keep a large file in memory.
"""
_M_ARENA_MAX: Final = -8
"""The glibc `mallopt` option that limits the number of heaps (arenas)."""


@dataclass(frozen=True, slots=True)
class RunningGateway:
    """The long-running components of a gateway."""

    working: GatewayWorker
    inbox: Inbox
    arriving: InboundDelivery | None
    notifier: Notifier | None
    server: ApiServer
    monitor: Monitor
    rules: NetworkRules
    pending: PendingWatch
    lost_messages: LostMessages | None
    indexer: MessageIndexer


def run_gateway(config: IsoConfig, source: Path, ready: Callable[[str], None]) -> int:
    """Run the gateway until SIGTERM, and return the exit code.

    `source` is the path of the configuration file. `ready` is called with the listening address.
    """
    _share_one_heap()

    async def main() -> None:
        await Supervisor().run_task(lambda _: _serve(config, source, ready))

    return run_service("iso", config.log_level, main)


def _share_one_heap() -> None:
    """Make all threads allocate from one heap if the C library is glibc.

    By default each thread gets a separate heap, which eventually grows to the size of the largest
    batch. Python runs one thread at a time, so sharing causes little contention.
    """
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_ARENA_MAX, 1)


async def _serve(config: IsoConfig, source: Path, ready: Callable[[str], None]) -> None:
    """Run the gateway until it is cancelled or one of its tasks ends."""
    async with open_gateway(config, source) as hub:
        address = ""
        if config.listen:
            listen = HostPort.parse(config.listen)
            address = str(HostPort(listen.host, await hub.server.start(listen.host, listen.port)))
        tune_collector()
        ready(address)
        parts = (
            hub.working,
            hub.inbox,
            hub.arriving,
            hub.notifier,
            hub.monitor,
            hub.rules,
            hub.pending,
            hub.lost_messages,
            hub.indexer,
        )
        tasks = [asyncio.create_task(each.run()) for each in parts if each is not None]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await hub.server.stop()  # first, because running requests depend on the tasks
            for task in tasks:
                task.cancel()
            for result in await asyncio.gather(*tasks, return_exceptions=True):
                if isinstance(result, Exception):
                    raise result


@asynccontextmanager
async def open_gateway(config: IsoConfig, source: Path) -> AsyncIterator[RunningGateway]:
    """Assemble a gateway from its configuration, raising `OperationalError` if that is not
    possible.
    """
    settings = load_books(config.books)
    async with AsyncExitStack() as stack:
        vault, database = _open_store(stack, config, settings)
        wallet = await stack.enter_async_context(_wallet(config, settings))
        genesis = wallet.network.genesis
        await write_when_reachable(database, prepare_store, vault, genesis)
        books, by, zone = Books(database, genesis), _writer(config), zone_of(settings.time_zone)
        _check_periods(config, wallet)
        bank, holder = await stack.enter_async_context(_lease(config, database, wallet))
        await database.keep(adopt_shard, genesis, settings.banks)
        await books.ask_any_format(lambda look: check_service_bank(look, bank))
        screening = MessageScreening(database, vault, bank, unix_ms)
        between = None
        if config.hand_over:
            files = GatewayFiles(config.card, config.card_keys, config.folder / "received")
            directory = partial(_payees, vault, bank)
            between = await stack.enter_async_context(
                open_interbank(files, settings, books, vault, by, directory, screening)
            )
        registry = CollectorRegistry()
        ProcessMetrics(registry)
        watch = GatewayMetrics(registry, database, unix_ms)
        out, pain_002 = AtomicFolder(config.folder / "out"), config.order_status == "pain.002"
        answers = GatewayResponses(database, vault, by, out, watch, unix_ms, pain_002)
        known = StoredMessages(vault, bank, wallet.account, config.bic)
        reporter = Reporter(books, bank, by, zone, known)
        handing = None if between is None else between.passing
        asking = _handlers(config, wallet, vault, reporter, answers, handing, screening)
        ledger, paying = asking.ledger, asking.finder.paying
        attempts = PaymentAttempts(ledger.before, ledger.refusals, database, vault)
        parts = WorkerParts(database, vault, paying, attempts, answers, asking, unix_ms)
        working = GatewayWorker(parts, config.open_after_s * 1_000)
        intake = Intake(database, vault, unix_ms, zone, ledger.claims.reused, paying.accepts_early)
        await intake.begin()
        await answers.begin()
        inbox = Inbox(config.folder / "in", intake, answers, working.call)
        served = ApiParts(
            bank, database, intake, inbox, answers, working, watch, registry,
            config.answer_s, config.token, asking.status_from_ledger,
        )  # fmt: skip
        passed = _interbank_disabled if between is None else between.taking.handle
        yield RunningGateway(
            working,
            inbox,
            None if between is None else between.arriving,
            await _started_notifier(config, reporter, wallet.account),
            _server(settings, config, source, served, genesis, passed),
            Monitor(database, wallet, working, holder, unix_ms),
            ledger.rules,
            PendingWatch(books, wallet.account, working.call, unix_ms),
            None if between is None else between.lost_messages,
            MessageIndexer(database, vault),
        )


def _handlers(
    config: IsoConfig,
    wallet: Wallet,
    vault: Vault,
    reporter: Reporter,
    answers: GatewayResponses,
    handing: Handovers | None,
    screening: MessageScreening,
) -> InquiryHandler:
    """Create the handler of inquiries, together with the payment processor that it uses."""
    books, bank, by, zone = reporter.books, reporter.bank, reporter.by, reporter.zone
    ledger, give_up_ms = _ledger(config, wallet, reporter, vault), config.give_up_s * 1_000
    routing = DirectoryRouter(books, vault, bank, unix_ms, by.agent, config.bank_codes)
    paying = PaymentProcessor(
        ledger, books.database, routing, handing, bank, by, zone, give_up_ms, screening
    )
    finder = PaymentFinder(books.database, vault, answers, ledger.before, paying)
    return InquiryHandler(vault, finder, reporter, ledger, handing, by, wallet.account)


def _open_store(
    stack: AsyncExitStack, config: IsoConfig, settings: BooksConfig
) -> tuple[Vault, Database]:
    """Lock the folder and open the bank's store. `stack` closes them."""
    stack.enter_context(_folder_lock(config.folder))
    vault = open_vault(settings, config.books)
    stack.callback(vault.close)
    # Never use a replica: one that lags would wrongly show messages as new or unsigned.
    url = database_url(settings, config.books.parent.resolve())
    database = open_database(url, cache_kb=CACHE_KB)
    stack.push_async_callback(database.close)
    return vault, database


def _writer(config: IsoConfig) -> Writer:
    """Return the bank's identifiers for the messages that the gateway writes."""
    return Writer(
        config.bic or None,
        config.clearing_system or None,
        config.member_id or None,
        config.name or None,
    )


def _check_periods(config: IsoConfig, wallet: Wallet) -> None:
    """Raise `OperationalError` if a configured period is longer than the network allows."""
    validity_ms = wallet.terms.max_validity_ms
    valid_for_ms, longest_ms = config.valid_for_s * 1_000, longest_hold_ms(validity_ms)
    if valid_for_ms > validity_ms:
        raise OperationalError(
            f"valid_for_s: this network allows at most {validity_ms // 1000} seconds"
        )
    if config.hold_for_s * 1_000 > longest_ms:
        raise OperationalError(
            f"hold_for_s: this network allows at most {longest_ms // 1000} seconds"
        )


def _ledger(config: IsoConfig, wallet: Wallet, reporter: Reporter, vault: Vault) -> Ledger:
    """Create the components that check, sign and reject payments on the ledger."""
    valid_for_ms, longest_ms = (
        config.valid_for_s * 1_000,
        longest_hold_ms(wallet.terms.max_validity_ms),
    )
    hold_for_ms = (config.hold_for_s * 1_000 or longest_ms) if config.may_wait else None
    books, rules = reporter.books, NetworkRules(wallet, reporter.bank)
    before = DuplicateCheck(wallet, books)
    refusals = Refusals(wallet, before, valid_for_ms)
    return Ledger(
        wallet,
        before,
        refusals,
        Returns(wallet, before),
        PaymentSigner(
            wallet,
            rules,
            reporter.zone,
            valid_for_ms,
            hold_for_ms,
            config.queue_for_s * 1_000,
            config.allow_past_dates,
        ),
        FileClaims(before, refusals, books.database, vault),
        rules,
    )


@asynccontextmanager
async def _lease(
    config: IsoConfig, database: Database, wallet: Wallet
) -> AsyncIterator[tuple[int, bytes]]:
    """Hold an exclusive lease on the gateway's database while the context is open. Yield the bank's
    id and the id of the lease holder.

    This also determines the account that the gateway pays from, and sets it on the wallet.
    """
    configured = AccountId(bytes.fromhex(config.account)) if config.account else None
    identity = await identify(wallet, configured, await database.read(store_ownership.owner))
    wallet.own_account = identity.account
    place = socket.gethostname().encode() + b"\0" + bytes(config.folder.resolve())
    holder = sha256(place).digest()
    banks = (each.id for each in wallet.network.genesis.participants if each.id != identity.bank)
    others = {wallet.terms.root_account(bank) for bank in banks}
    await database.keep(store_ownership.acquire, identity, others, holder, unix_ms())
    try:
        yield identity.bank, holder
    finally:
        with suppress(OperationalError):  # the lease will expire anyway
            await database.write(store_ownership.release, holder)


async def _started_notifier(
    config: IsoConfig, reporter: Reporter, account: bytes
) -> Notifier | None:
    """Create the component that writes debit and credit notifications (camt.054), or return None if
    the configuration disables them.
    """
    if config.entries == "none":
        return None
    accounts = frozenset({account}) if config.entries == "account" else None
    notifier = Notifier(reporter, FolderOutbox(config.folder / "booked"), accounts)
    with suppress(OperationalError, Refused):  # the notifier retries and logs the error
        await notifier.start()
    return notifier


def _server(
    books: BooksConfig,
    config: IsoConfig,
    source: Path,
    parts: ApiParts,
    genesis: Genesis,
    passed: Handler,
) -> ApiServer:
    """Create the HTTPS server, with the books service's certificate and authentication settings."""
    credentials = credentials_of(books, source, chain_of(genesis_hash(genesis)), parts.registry)
    front = MiddlewareParts(
        credentials.gate(books.metrics_open),
        Quotas(REQUESTS_PER_S, 1, 1, time.monotonic, VOICE.nothing_done),
        RequestMeters(parts.registry),
        credentials,
        VOICE,
    )
    context = credentials.context(books.tls_certificate, books.tls_key)
    return ApiServer(make_iso_app(parts, front, passed), context)


async def _interbank_disabled(_: web.Request) -> web.Response:
    return problem(
        RejectReason.NOT_READY,
        "This gateway does not exchange messages with other banks' gateways.",
    )


def _payees(
    vault: Vault, bank: int, look: ReadSnapshot, marks: Collection[str]
) -> Mapping[str, AccountId]:
    return accounts_for(look.connection, vault, bank, marks)


def _wallet(config: IsoConfig, books: BooksConfig) -> Wallet:
    try:
        network = NetworkFile.load(books.network)
        signer = LocalSigner.from_keystore(config.keystore, read_secret_text(config.password))
        return Wallet(network, signer, config.account or None, TokenFile(config.token))
    except WalletError as error:
        raise OperationalError(str(error)) from None


@contextmanager
def _folder_lock(folder: Path) -> Iterator[None]:
    """Lock the gateway's folder, raising `OperationalError` if another gateway holds the lock."""
    folder.mkdir(parents=True, exist_ok=True)
    handle = os.open(folder / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    except BlockingIOError:
        raise OperationalError(f"another gateway is using {folder}; stop it first") from None
    finally:
        os.close(handle)
