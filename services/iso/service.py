"""Assembles and runs the gateway (`tallystick iso run`): store, wallet, folders and HTTPS
server.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from prometheus_client import CollectorRegistry

from tallystick.common.address import HostPort
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.server.http.https_server import ApiServer
from tallystick.server.http.metrics import RequestMetrics
from tallystick.server.http.middleware import MiddlewareDependencies
from tallystick.server.http.route import Handler
from tallystick.server.process.heap import limit_malloc_arenas
from tallystick.server.process.metrics import ProcessMetrics
from tallystick.server.process.supervisor import Supervisor, run_service, tune_garbage_collector
from tallystick.server.ratelimit.quotas import Quotas
from tallystick.services.compliance.restores.witness import RestoreWitness
from tallystick.services.database.migration_runner import check_migration_allowed
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.shard import record_or_check_shard
from tallystick.services.database.shard_access import check_bank_on_shard
from tallystick.services.database.time_zones import load_time_zone
from tallystick.services.database.upgrade_confirmation import require_confirmation
from tallystick.services.iso.api import ERROR_STYLE, GatewayApiDependencies, make_iso_app
from tallystick.services.iso.config import IsoConfig
from tallystick.services.iso.configured_periods import check_periods
from tallystick.services.iso.delivery.composition import (
    GatewayFiles,
    InterbankComponents,
    open_interbank,
)
from tallystick.services.iso.delivery.lost_messages import LostMessages
from tallystick.services.iso.delivery.offer_statuses import OfferStatuses
from tallystick.services.iso.delivery.outbox import Outbox
from tallystick.services.iso.delivery.received_offers import ReceivedOffers
from tallystick.services.iso.delivery.responses import GatewayResponses
from tallystick.services.iso.directory.store import find_known_accounts, list_known_pooled_accounts
from tallystick.services.iso.directory.watch import DirectoryWatch
from tallystick.services.iso.document_api import DocumentIntake
from tallystick.services.iso.inquiries.composition import build_inquiry_handler
from tallystick.services.iso.inquiries.responder import InquiryHandler
from tallystick.services.iso.instance import RunningGateway, bind_store, open_store
from tallystick.services.iso.intake.file_intake import Intake
from tallystick.services.iso.intake.inbox import Inbox
from tallystick.services.iso.intake.instant_intake import InstantIntake, check_answers
from tallystick.services.iso.intake.ordered_returns import OrderedReturns
from tallystick.services.iso.intake.undelivered_returns import UndeliveredReturns
from tallystick.services.iso.intake.validation import FileValidator
from tallystick.services.iso.ledger_access import (
    build_ledger_components,
    build_refund_gate,
    open_wallet,
)
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.iso.monitor import Monitor
from tallystick.services.iso.payment.books_progress import wait_for_ledger_height
from tallystick.services.iso.payment.early_payments import find_address_error
from tallystick.services.iso.payment.freeze_watch import FreezeWatch
from tallystick.services.iso.payment.instant_payments import InstantPayments
from tallystick.services.iso.payment.payment_attempts import PaymentAttempts
from tallystick.services.iso.payment.payment_processor import PaymentProcessor
from tallystick.services.iso.payment.peer_backlog import PeerBacklog
from tallystick.services.iso.payment.pending_watch import PendingWatch
from tallystick.services.iso.payment.routing import DirectoryRouter
from tallystick.services.iso.payment.suspension_watch import SuspensionWatch
from tallystick.services.iso.payment.withdrawal_routes import WithdrawalRouter
from tallystick.services.iso.protocol_level import start_level_wait
from tallystick.services.iso.reports.account_reports import Reporter
from tallystick.services.iso.reports.legacy_output import take_over_output
from tallystick.services.iso.reports.message_lookup import StoredMessages
from tallystick.services.iso.reports.notifications import Notifier
from tallystick.services.iso.reports.outbox import NotificationOutbox
from tallystick.services.iso.screening.screener import MessageScreening, start_screening
from tallystick.services.iso.store.limit_usage import store_limits
from tallystick.services.iso.store.message_index import MessageIndexer
from tallystick.services.iso.store.own_accounts import OwnAccounts
from tallystick.services.iso.store.store_setup import prepare_store
from tallystick.services.iso.worker import CLAIM_MS, GatewayWorker, WorkerDependencies
from tallystick.services.personal_data.key_separation import require_separate_keys
from tallystick.services.personal_data.vault import Vault
from tallystick.services.runtime.books_config import BooksConfig
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.services.runtime.client_credentials import load_credentials
from tallystick.services.sql.connections import Database, SqliteDatabase, write_when_reachable
from tallystick.services.sql.leases import Lease
from tallystick.wallet.client import Wallet

REQUESTS_PER_S: Final = 2_000
"""The request rate limit per principal."""
GC_THRESHOLDS: Final = (10_000, 2, 2)
"""Garbage collector thresholds. Requests and queries leave reference cycles behind, which would
accumulate under a node's higher thresholds.
"""


def run_gateway(config: IsoConfig, source: Path, on_ready: Callable[[str], None]) -> int:
    """Run the gateway until SIGTERM, and return the exit code.

    `source` is the path of the configuration file. `on_ready` is called with the listening address.
    """
    limit_malloc_arenas()

    async def main() -> None:
        await Supervisor().run_task(lambda _: _serve(config, source, on_ready))

    return run_service("iso", config.log_level, main, "gateway")


async def _serve(config: IsoConfig, source: Path, on_ready: Callable[[str], None]) -> None:
    """Run the gateway until it is cancelled or one of its tasks ends."""
    async with open_gateway(config, source) as gateway:
        address = ""
        await gateway.monitor.check_startup_credentials()
        await gateway.directory.start()
        if config.listen:
            listen = HostPort.parse(config.listen)
            port = await gateway.server.start(listen.host, listen.port)
            address = str(HostPort(listen.host, port))
        tune_garbage_collector(GC_THRESHOLDS)
        on_ready(address)
        await gateway.run()


@asynccontextmanager
async def open_gateway(config: IsoConfig, source: Path) -> AsyncIterator[RunningGateway]:
    """Assemble a gateway from its configuration, raising `OperationalError` if that is not
    possible.
    """
    settings = load_books(config.books)
    async with AsyncExitStack() as stack:
        vault, database = open_store(stack, config, settings)
        wallet = await stack.enter_async_context(open_wallet(config, settings))
        genesis = wallet.network.genesis
        await write_when_reachable(database, require_confirmation)
        await check_migration_allowed(database, settings.migrate_at_start)
        await require_separate_keys(settings)
        await write_when_reachable(database, prepare_store, vault, genesis)
        books = Books(database, genesis)
        writer = _build_responding_bank(config)
        zone = load_time_zone(settings.time_zone)
        check_periods(config, wallet)
        bank = await bind_store(config, books, wallet)
        await database.write_durably(record_or_check_shard, genesis, settings.banks)
        await books.run_query_on_any_schema(lambda snapshot: check_bank_on_shard(snapshot, bank))
        await database.write_durably(store_limits, vault, config.limits)
        await take_over_output(database, config.folder, unix_ms())
        stored_messages = StoredMessages(vault, bank, wallet.account, config.bic)
        reporter = Reporter(books, bank, writer, zone, stored_messages)
        yield await _assemble_gateway(stack, config, source, settings, wallet, vault, reporter)


async def _assemble_gateway(
    stack: AsyncExitStack,
    config: IsoConfig,
    source: Path,
    settings: BooksConfig,
    wallet: Wallet,
    vault: Vault,
    reporter: Reporter,
) -> RunningGateway:
    books, bank, writer = reporter.books, reporter.bank, reporter.by
    database = books.database
    outbox = Outbox(database, unix_ms, config.folder if config.deliver_to == "folder" else None)
    screening = await start_screening(database, vault, bank, config.bic, config.instant)
    await (witness := RestoreWitness(database, vault, config.folder / ".witness")).start()
    ProcessMetrics(registry := CollectorRegistry())
    metrics, gate = GatewayMetrics(registry, database, unix_ms), screening.gate
    offers = ReceivedOffers(database, vault, bank, outbox, gate, metrics, unix_ms, config.instant)
    configured = frozenset({wallet.account, *map(bytes.fromhex, config.former_accounts or ())})
    own_accounts = OwnAccounts(bank, configured)
    interbank = await _connect_to_peers(stack, config, settings, reporter, offers, own_accounts)
    pain_002 = config.order_status == "pain.002"
    responses = GatewayResponses(database, vault, writer, outbox, metrics, unix_ms, pain_002)
    catch_up = partial(wait_for_ledger_height, books, wallet)
    screening.gate.follow_restores(witness, catch_up)
    routing = _build_router(config, reporter, vault, catch_up, own_accounts)
    statuses = OfferStatuses(books, offers, writer)
    inquiries, processor = _build_message_handlers(
        config, wallet, vault, reporter, responses, interbank, screening, routing, statuses
    )
    worker = _build_worker(config, database, vault, responses, inquiries, processor)
    intakes = await _start_intakes(config, inquiries, processor, screening, offers)
    inbox, instant_inbox = _build_inboxes(config, intakes, responses, worker)
    intake, instant_intake = intakes
    components = bank, database, intake, inbox, responses, worker, metrics, registry, outbox, vault
    level = await start_level_wait(books, wallet)
    options = config.answer_s, inquiries.build_status_report, bool(config.hub_token)
    directory = DirectoryWatch(config, settings, reporter, wallet, vault, metrics, interbank.local)
    documents = DocumentIntake(directory.updater.documents, directory.updater.save_documents)
    refusals, banks = inquiries.ledger.refusals, inquiries.ledger.banks
    api_parts = GatewayApiDependencies(
        *components, level, documents, *options, instant_intake, banks
    )
    return RunningGateway(
        worker,
        inbox,
        interbank.delivery,
        await _start_notifier(config, reporter, wallet.account, outbox),
        _build_server(
            settings, config, source, api_parts, books.genesis, interbank.receiver.handle
        ),
        Monitor(database, wallet, worker, intake, unix_ms),
        inquiries.ledger.rules,
        PendingWatch(books, bank, wallet.account, worker.wake, unix_ms),
        await _start_message_search(config, reporter, vault, interbank),
        MessageIndexer(database, vault),
        level,
        OrderedReturns(reporter, vault, intake.validator, refusals.cancel, worker.wake, unix_ms),
        outbox,
        Lease(database, "iso") if _is_shared(database) else None,
        PeerBacklog(books, vault, routing, metrics),
        witness,
        FreezeWatch(inquiries.ledger.restrictions, refusals, unix_ms),
        SuspensionWatch(books, banks, refusals, wallet.account),
        statuses,
        instant_inbox,
        inquiries.pages,
        directory,
    )


def _build_router(
    config: IsoConfig,
    reporter: Reporter,
    vault: Vault,
    catch_up: Callable[[], Awaitable[bool]],
    own_accounts: OwnAccounts,
) -> DirectoryRouter:
    books, bank, agent = reporter.books, reporter.bank, reporter.by.agent
    router = DirectoryRouter(books, vault, bank, unix_ms, agent, config.bank_codes, catch_up)
    router.awaits_directory = bool(config.directory)
    router.own_accounts = None if config.fund_customer_returns else own_accounts
    return router


async def _connect_to_peers(
    stack: AsyncExitStack,
    config: IsoConfig,
    settings: BooksConfig,
    reporter: Reporter,
    offers: ReceivedOffers,
    own_accounts: OwnAccounts,
) -> InterbankComponents:
    files, vault = GatewayFiles(config.card, config.card_keys), offers.vault
    books, directory = reporter.books, partial(find_known_accounts, vault, reporter.bank)
    interbank = await stack.enter_async_context(
        open_interbank(files, settings, books, vault, reporter.by, directory, offers, own_accounts)
    )
    interbank.receiver.requires_structured_addresses = config.structured_addresses
    interbank.receiver.set_withdrawal_bic(config.withdrawal_bic)
    return interbank


async def _start_message_search(
    config: IsoConfig, reporter: Reporter, vault: Vault, interbank: InterbankComponents
) -> LostMessages:
    settings = config.message_grace_s, config.banks_without_messages
    search = LostMessages(reporter.books, vault, interbank.requester, reporter.bank, *settings)
    with suppress(OperationalError, Refused):  # its first pass tries again
        await search.start()
    return search


def _is_shared(database: Database) -> bool:
    """Return whether other instances may use the same store."""
    return not isinstance(database, SqliteDatabase)


def _build_message_handlers(
    config: IsoConfig,
    wallet: Wallet,
    vault: Vault,
    reporter: Reporter,
    responses: GatewayResponses,
    interbank: InterbankComponents,
    screening: MessageScreening,
    routing: DirectoryRouter,
    incoming: OfferStatuses,
) -> tuple[InquiryHandler, PaymentProcessor]:
    """Create the handler of inquiries, together with the payment processor that it uses."""
    books = reporter.books
    bank = reporter.bank
    writer = reporter.by
    zone = reporter.zone
    sender = interbank.sender
    instant = InstantPayments(config.instant, interbank.offer_sender, responses.metrics)
    ledger = build_ledger_components(config, wallet, reporter, vault, instant)
    routing.withdrawals = WithdrawalRouter(
        books,
        ledger.withdrawal_accounts.fetch_promptly,
        list_known_pooled_accounts,
        bank,
        config.withdrawal_bic,
    )
    responses.metrics.postponing.set_function(ledger.capacity.is_full)
    give_up_ms = config.give_up_s * 1_000
    refunds = build_refund_gate(wallet, screening, books, vault, bank)
    processor = PaymentProcessor(
        ledger, books.database, routing, sender, bank, writer, zone, give_up_ms, screening, refunds
    )
    handler = build_inquiry_handler(reporter, ledger, processor, responses, sender, incoming)
    return handler, processor


def _build_worker(
    config: IsoConfig,
    database: Database,
    vault: Vault,
    responses: GatewayResponses,
    inquiries: InquiryHandler,
    processor: PaymentProcessor,
) -> GatewayWorker:
    ledger = inquiries.ledger
    attempts = PaymentAttempts(ledger.before, ledger.refusals, database, vault, processor.statuses)
    shared_account = ledger.wallet.account if _is_shared(database) else None
    parts = WorkerDependencies(
        database,
        vault,
        processor,
        attempts,
        processor.refunds,
        responses,
        inquiries,
        unix_ms,
        shared_account,
        has_urgent_lane=config.instant,
    )
    return GatewayWorker(parts, config.open_after_s * 1_000, config.answer_s)


async def _start_intakes(
    config: IsoConfig,
    inquiries: InquiryHandler,
    processor: PaymentProcessor,
    screening: MessageScreening,
    offers: ReceivedOffers,
) -> tuple[Intake, Intake | None]:
    """Return the ordinary intake, and that for instant payments if they are enabled."""
    ledger, database = inquiries.ledger, offers.database
    account = ledger.wallet.account if _is_shared(database) else None
    validator = FileValidator(processor.should_accept_early)
    validator.file_checks.append(ledger.forms.find_missing_uetr)
    reporter = inquiries.reporter
    undelivered = UndeliveredReturns(reporter.books, offers.vault, reporter.bank, ledger.before)
    validator.file_checks.append(undelivered.find_refusal)
    if config.instant:
        validator.file_checks.append(check_answers)
    if config.structured_addresses:
        validator.find_address_error = partial(find_address_error, ledger.before, database)
    checks = ledger.claims.find_reused_msg_id, validator
    reserve_ms = CLAIM_MS if account else 0
    parts = database, offers.vault, unix_ms, inquiries.reporter.zone, *checks, reserve_ms, account
    ordinary, instant = Intake(*parts), InstantIntake(*parts)
    instant.offers, instant.ordinary = offers, ordinary
    for intake in (ordinary, instant):
        intake.screen_refused = partial(screening.screen_refused, ledger.wallet.account)
    ordinary.lacks_capacity = ledger.capacity.should_refuse
    await ordinary.begin()
    return ordinary, instant if config.instant else None


def _build_inboxes(
    config: IsoConfig,
    intakes: tuple[Intake, Intake | None],
    responses: GatewayResponses,
    worker: GatewayWorker,
) -> tuple[Inbox, Inbox | None]:
    build = partial(Inbox, config.folder / "in", responses=responses, on_stored=worker.accept)
    ordinary, instant = intakes
    if instant is None:
        return build(ordinary), None
    return build(ordinary, is_instant_lane=False), build(instant, is_instant_lane=True)


def _build_responding_bank(config: IsoConfig) -> RespondingBank:
    """Return the bank's identifiers for the messages that the gateway writes."""
    return RespondingBank(
        config.bic or None,
        config.clearing_system or None,
        config.member_id or None,
        config.name or None,
    )


async def _start_notifier(
    config: IsoConfig, reporter: Reporter, account: bytes, outbox: Outbox
) -> Notifier | None:
    """Create the component that writes debit and credit notifications (camt.054), or return None if
    the configuration disables them.
    """
    if config.entries == "none":
        return None
    accounts = frozenset({account}) if config.entries == "account" else None
    notifier = Notifier(reporter, NotificationOutbox(reporter.books.database, outbox), accounts)
    notifier.grouped_days = config.group_entries_from, config.group_entries_until
    notifier.is_fetched = outbox.folder is None
    outbox.register("booked", notifier.load_contents)
    with suppress(OperationalError, Refused):  # the notifier retries and logs the error
        await notifier.start()
    return notifier


def _build_server(
    books: BooksConfig,
    config: IsoConfig,
    source: Path,
    parts: GatewayApiDependencies,
    genesis: Genesis,
    interbank_handler: Handler,
) -> ApiServer:
    """Create the HTTPS server, with the books service's certificate and authentication settings."""
    credentials = load_credentials(books, source, chain_of(genesis_hash(genesis)), parts.registry)
    middleware = MiddlewareDependencies(
        credentials.create_access_control(books.metrics_open),
        Quotas(REQUESTS_PER_S, 1, 1, time.monotonic, ERROR_STYLE.no_effect_note),
        RequestMetrics(parts.registry),
        credentials,
        ERROR_STYLE,
    )
    context = credentials.create_tls_context(books.tls_certificate, books.tls_key)
    return ApiServer(make_iso_app(parts, middleware, interbank_handler), context)
