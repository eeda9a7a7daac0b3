"""Implements `tallystick fraud run`: assembles the fraud service and keeps the approved model
active.

The ledger keeps working without this process. Its AML rule determines what happens to a payment
that has no score.
"""

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.network.wire.errors import OperationalError, require_present
from tallystick.network.wire.genesis import Genesis, genesis_hash
from tallystick.network.wire.ids import AccountId
from tallystick.server.process.sd_notify import notify_service_manager
from tallystick.server.process.supervisor import (
    Component,
    Supervisor,
    no_op,
    run_service,
    tune_garbage_collector,
)
from tallystick.services.books.config import load_config as load_books
from tallystick.services.books.database.read_snapshot import Books
from tallystick.services.books.database.store.migration_runner import (
    check_migration_allowed,
    migrate,
)
from tallystick.services.books.index.projection.table_generations import initialize_books
from tallystick.services.db.connections import write_when_reachable
from tallystick.services.fraud.attestations import ScoreAttester
from tallystick.services.fraud.config import FraudConfig, open_books_database
from tallystick.services.fraud.features import VERSION, HistoryOutdated
from tallystick.services.fraud.http import FraudHttpServer
from tallystick.services.fraud.key_check import KeyCheck
from tallystick.services.fraud.model_approval import DecisionLogReader
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.monitoring.monitor import FEATURE_VERSION, start_monitor
from tallystick.services.fraud.profile_snapshot import load_state, save_state
from tallystick.services.fraud.score_recorder import (
    RecordedScoresLost,
    ResultBuffer,
    read_recorded_position,
)
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.screening.composition import open_screener
from tallystick.services.fraud.screening.control_sender import send_controls
from tallystick.services.fraud.screening.enforcement import HitEnforcement
from tallystick.services.fraud.screening.rescreening import BackgroundScreening
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.fraud.settings_source import SettingsSource
from tallystick.services.fraud.stream_scorer import ScoringStream
from tallystick.services.fraud.validator_access import ValidatorAccess
from tallystick.services.fraud.validator_polling import ValidatorPolling
from tallystick.wallet.core.approvals import Signer

THREAD_SWITCH_INTERVAL_S: Final = 0.001
"""Thread switch interval, which bounds how long a database thread can delay a score response.
Python's default is 5 ms.
"""
GC_THRESHOLDS: Final = (700, 1, 5_000)
"""Garbage collector thresholds for frequent small collections and rare full ones. With a node's
thresholds, the service would pause for 40 to 130 ms every few seconds.
"""
APPROVAL_POLL_S: Final = 1.0
"""Polling interval for the model decision log."""
_ONLINE_MODEL_NAME: Final = "the online model"

log = structlog.get_logger("fraud")


def run_fraud(config: FraudConfig, signer: Signer | None, on_ready: Callable[[str], None]) -> int:
    """Run the fraud service until SIGTERM and return the exit code.

    `signer` is the key of the account with the `score` role. `on_ready` is called with the
    listening address.
    """
    sys.setswitchinterval(THREAD_SWITCH_INTERVAL_S)

    async def main() -> None:
        books = open_books_database(config)
        supervisor = Supervisor([Component("database", no_op, books.database.close)])
        await supervisor.run_task(lambda _: serve(books))

    async def serve(books: Books) -> None:
        settings = load_books(require_present(config.books, "the books database is open"))
        await check_migration_allowed(books.database, settings.migrate_at_start)
        async with open_screener(config, books) as screener:
            await serve_fraud(config, books, signer, on_ready, screener)

    return run_service("fraud", config.log_level, main)


async def serve_fraud(
    config: FraudConfig,
    books: Books,
    signer: Signer | None,
    on_ready: Callable[[str], None],
    screener: Screener | None = None,
) -> None:
    """Score payments and serve requests until cancelled, then save the results and state. Raise
    `OperationalError` if the service cannot start.
    """
    version_min = 1
    while True:
        try:
            await _resume_service(config, books, signer, on_ready, version_min, screener)
        except* HistoryOutdated:
            # A model needs newer features, so restart and rebuild the saved history.
            version_min = VERSION
        except* RecordedScoresLost:
            log.warning("the books' database has lost scores: these payments are scored again")


async def _resume_service(
    config: FraudConfig,
    books: Books,
    signer: Signer | None,
    on_ready: Callable[[str], None],
    version_min: int,
    screener: Screener | None,
) -> None:
    """Run the service, resuming from the last position recorded in the database."""
    network_hash = genesis_hash(books.genesis)
    recorded_position = await write_when_reachable(
        books.database, _initialize_database, books.genesis
    )
    scorer = load_state(config.state, network_hash, recorded_position, version_min)
    vault = None if screener is None else screener.vault
    results = ResultBuffer(recorded_position, config.notice_from * 100, vault)
    settings = SettingsSource(config, books, results)
    scorer.settings = settings.log
    monitor = start_monitor(config, books.genesis, await books.load_banks())
    handler = attester = None
    access = ValidatorAccess(config, books.genesis)
    if signer is not None:
        attester = ScoreAttester(books.genesis, AccountId(bytes.fromhex(config.account)), signer)
        handler = ScoreRequestHandler(
            books, scorer, attester, monitor, screener, access.verify_payee_credential
        )
    stream = ScoringStream(books, scorer, results, handler, monitor=monitor, screener=screener)
    approvals = DecisionLogReader(config.models, config.keys, config.trusted_until)
    apply_approved_models(config, approvals, stream)
    _apply_active_rules(stream)
    if screener is not None:
        await screener.reload_lists()
        stream.progress.screening = screener.status
    polling = None
    if config.connect and handler is not None and attester is not None:
        polling = ValidatorPolling(access, handler, attester, stream.progress)
    if config.network is not None or config.token is not None:
        await access.reload()  # A mistake in these settings stops the service early.
    key_check = KeyCheck(books, bytes.fromhex(config.account), signer, stream.progress)
    await key_check.check()
    server = FraudHttpServer(stream.progress, handler, config.listen)
    try:
        await server.start()
        tune_garbage_collector(GC_THRESHOLDS)
        on_ready(server.address)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(stream.run())
            tasks.create_task(_notify_when_started(stream))
            tasks.create_task(key_check.run())
            tasks.create_task(settings.watch_customers_file())
            tasks.create_task(_poll_approvals(config, approvals, stream))
            if polling is not None:
                tasks.create_task(polling.run())
            if screener is not None:
                tasks.create_task(_screen_in_background(screener, stream))
            if screener is not None and signer is not None:
                tasks.create_task(_enforce_hits(config, screener, signer))
    except asyncio.CancelledError:
        await server.stop()
        if screener is not None:
            await screener.flush_findings_or_log()
        # The next start will rescore these payments.
        with suppress(OperationalError, RecordedScoresLost):
            await stream.write_results()
            save_state(config.state, network_hash, scorer)
        raise
    finally:
        await server.stop()
        await access.close()


async def _notify_when_started(stream: ScoringStream) -> None:
    """Tell systemd once the service has caught up and has tried every validator. A validator that
    is down must not keep later units from starting.
    """
    while not stream.progress.has_started:  # noqa: ASYNC110  # the status has no event
        await asyncio.sleep(0.1)
    notify_service_manager("READY=1")


async def _screen_in_background(screener: Screener, stream: ScoringStream) -> None:
    await BackgroundScreening(screener, is_caught_up=lambda: stream.progress.is_caught_up).run()


async def _enforce_hits(config: FraudConfig, screener: Screener, signer: Signer) -> None:
    account = AccountId(bytes.fromhex(config.account))
    submit = partial(send_controls, config, signer)
    await HitEnforcement(screener, account, submit).run()


def _initialize_database(connection: Connection, genesis: Genesis) -> int:
    """Create any missing tables, so that the fraud service can start before the books service.
    Return the position up to which payments have been scored.
    """
    initialize_books(connection, genesis)
    migrate(connection)
    return read_recorded_position(connection)


async def _poll_approvals(
    config: FraudConfig, approvals: DecisionLogReader, stream: ScoringStream
) -> None:
    """Poll the decision logs, and switch models or rules after an approval or a rollback."""
    while True:
        await asyncio.sleep(APPROVAL_POLL_S)
        _apply_active_rules(stream)
        try:
            apply_approved_models(config, approvals, stream)
        except OperationalError as error:
            _report_model_error(stream, str(error))


def _apply_active_rules(stream: ScoringStream) -> None:
    """Switch the stream to each bank's active monitoring rules."""
    stream.monitor.reload()
    stream.progress.rule_errors = len(stream.monitor.errors)
    if stream.monitor.active:
        stream.scorer.history.require_version(FEATURE_VERSION)


def apply_approved_models(
    config: FraudConfig, approvals: DecisionLogReader, stream: ScoringStream
) -> None:
    """Switch the stream to the currently approved model and shadow model.

    If the approved model or a decision has been tampered with, raise `OperationalError`. The
    previous model then stays active, unless it was rolled back. A shadow model that has been
    tampered with is skipped.
    """
    state = approvals.read_state()
    scorer = stream.scorer
    error_message = ""
    loaded_models = {
        model.digest.hex(): model for model in (scorer.model, scorer.shadow) if model is not None
    }

    def get_or_load_model(name: str | None) -> TrainedTrees | None:
        if name is None:
            return None
        return loaded_models.get(name) or load_model(config.models, name)

    try:
        active_model = get_or_load_model(state.active)
    except OperationalError:
        # Even if its successor cannot be loaded, a model that was rolled back must stop scoring.
        if scorer.model is not None and scorer.digest.hex() not in state.approved:
            scorer.set_models(None, scorer.shadow)
            log.info("model", counts=_ONLINE_MODEL_NAME)
        raise
    try:
        shadow_model = get_or_load_model(state.shadow)
    except OperationalError as error:
        shadow_model = None
        error_message = str(error)
    _report_model_error(stream, error_message)
    if active_model is not scorer.model or shadow_model is not scorer.shadow:
        scorer.set_models(active_model, shadow_model)
        log.info("model", counts=state.active or _ONLINE_MODEL_NAME, shadow=state.shadow)


def _report_model_error(stream: ScoringStream, error_message: str) -> None:
    if error_message and error_message != stream.progress.models_fault:
        log.error("a model is not used", why=error_message)
    stream.progress.models_fault = error_message
