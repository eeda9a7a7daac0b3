"""Implements `tallystick fraud run`: assembles the fraud service and keeps the approved model
active.

Several instances can share one PostgreSQL database (`active_instance`).
"""

import asyncio
import gc
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import structlog

from tallystick.common.background_tasks import cancel_and_wait
from tallystick.common.errors import OperationalError, require_present
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.process.supervisor import (
    Component,
    Supervisor,
    no_op,
    run_service,
    tune_garbage_collector,
)
from tallystick.server.process.watchdog import notify_ready
from tallystick.services.compliance.restores.witness import RestoreWitness
from tallystick.services.database.generations.store_initialization import initialize_store
from tallystick.services.database.migration_runner import check_migration_allowed
from tallystick.services.database.payment_messages import MessageSource
from tallystick.services.database.queries.active_limits import get_protocol_level
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.active_instance import Job, run_when_active
from tallystick.services.fraud.attestations import ScoreAttester
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.configured_data import open_books_database
from tallystick.services.fraud.history_store.stored_history import HistoryOwner
from tallystick.services.fraud.http import FraudHttpServer
from tallystick.services.fraud.key_check import KeyCheck
from tallystick.services.fraud.late_results import LateResults
from tallystick.services.fraud.model_approval import DecisionLogReader, FileOpener, open_local_file
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.monitoring.monitor import start_monitor
from tallystick.services.fraud.score_recorder import (
    RecordedScoresLost,
    ResultBuffer,
    read_recorded_position,
)
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.screening.composition import open_screener
from tallystick.services.fraud.screening.control_sender import open_attester_wallet, send_controls
from tallystick.services.fraud.screening.enforcement import Control, HitEnforcement
from tallystick.services.fraud.screening.freeze_recorder import FreezeRecorder
from tallystick.services.fraud.screening.refusal_watch import watch_refusals
from tallystick.services.fraud.screening.rescreening import BackgroundScreening
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.fraud.settings_log import load_settings_log
from tallystick.services.fraud.settings_source import SettingsSource
from tallystick.services.fraud.shared_files import SharedFiles
from tallystick.services.fraud.stream_scorer import ScoringStream
from tallystick.services.fraud.validator_access import ValidatorAccess
from tallystick.services.fraud.validator_polling import ValidatorPolling
from tallystick.services.personal_data.key_separation import require_separate_keys
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.services.runtime.level_wait import LevelWait
from tallystick.services.sql.changes import Topic
from tallystick.services.sql.connections import Database, write_when_reachable
from tallystick.services.sql.errors import Unreachable
from tallystick.services.sql.leases import Lease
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
"""Polling interval for the decision logs."""
HANDOVER_TIMEOUT_S: Final = 5.0
"""How long a shutdown waits for the last results to be written."""
_ONLINE_MODEL_NAME: Final = "the online model"

log = structlog.get_logger("fraud")


def run_fraud(
    config: FraudConfig,
    signer: Signer | None,
    on_ready: Callable[[str], None],
    messages: MessageSource,
) -> int:
    """Run the fraud service until SIGTERM and return the exit code.

    `signer` is the key of the account with the `score` role. `on_ready` is called with the
    listening address. `messages` supplies the names of refunded payers.
    """
    sys.setswitchinterval(THREAD_SWITCH_INTERVAL_S)

    async def main() -> None:
        books = open_books_database(config)
        supervisor = Supervisor([Component("database", no_op, books.database.close)])
        await supervisor.run_task(lambda _: serve(books))

    async def serve(books: Books) -> None:
        settings = load_books(require_present(config.books, "the books database is open"))
        await check_migration_allowed(books.database, settings.migrate_at_start)
        await require_separate_keys(settings)
        async with open_screener(config, books) as screener:
            screener.worker_count = config.screening_processes
            screener.books.messages = messages
            await serve_fraud(config, books, signer, on_ready, screener)

    return run_service("fraud", config.log_level, main, "fraud")


async def serve_fraud(
    config: FraudConfig,
    books: Books,
    signer: Signer | None,
    on_ready: Callable[[str], None],
    screener: Screener | None = None,
) -> None:
    """Score payments and serve requests until cancelled, then save the results. Raise
    `OperationalError` if the service cannot start.
    """
    while True:
        try:
            await _resume_service(config, books, signer, on_ready, screener)
        except* RecordedScoresLost:
            log.warning("the books' database has lost scores: these payments are scored again")
        except* Unreachable:
            await asyncio.sleep(APPROVAL_POLL_S)
        gc.unfreeze()  # so that the next start collects this run's objects


async def _resume_service(
    config: FraudConfig,
    books: Books,
    signer: Signer | None,
    on_ready: Callable[[str], None],
    screener: Screener | None,
) -> None:
    """Run the service, resuming from the last position recorded in the database."""
    database = (books if screener is None else screener.books).database  # never a replica
    await write_when_reachable(books.database, initialize_store, books.genesis)
    recorded_position = await database.read(read_recorded_position)
    scorer = PaymentScorer()
    vault = None if screener is None else screener.vault
    results = ResultBuffer(recorded_position, config.notice_from * 100, vault)
    scorer.settings = await database.read(load_settings_log, config.settings_log)
    settings = SettingsSource(config, books, scorer.settings)
    files = SharedFiles(config, database)
    await files.refresh()
    monitor = start_monitor(config, books.genesis, await books.load_banks(), files.open)
    await database.read(monitor.check_no_rules_lost)
    handler = attester = None
    access = ValidatorAccess(config, books.genesis)
    if signer is not None:
        attester = ScoreAttester(books.genesis, AccountId(bytes.fromhex(config.account)), signer)
        handler = ScoreRequestHandler(
            books, scorer, attester, monitor, screener, access.verify_payee_credential
        )
    stream = ScoringStream(
        books, scorer, results, handler, monitor=monitor, screener=screener, settings=settings
    )
    stream.owner = HistoryOwner(f"fraud {config.account}", config.state)
    stream.is_recording, stream.progress.is_standby = False, True
    approvals = DecisionLogReader(
        config.models, config.keys, config.trusted_until, open_file=files.open
    )
    apply_approved_models(config, approvals, stream, files.open)
    _apply_active_rules(stream)
    key_check = KeyCheck(books, bytes.fromhex(config.account), signer, stream.progress)
    jobs: list[Job] = [stream.run, key_check.run, settings.watch_customers_file]
    jobs.append(partial(_poll_approvals, config, approvals, stream, files))
    jobs += await _plan_instance_jobs(config, database, stream, screener, signer, handler)
    if handler is not None and attester is not None:
        jobs.append(ValidatorPolling(access, handler, attester, stream.progress).run)
    try:
        if config.network is not None or config.token is not None:
            await access.reload()  # A mistake in these settings stops the service early.
        await key_check.check()
        server = FraudHttpServer(stream.progress, config.listen)
        await _serve(server, books, stream, jobs, on_ready)
    except asyncio.CancelledError:
        if screener is not None:
            await screener.flush_findings_or_log()
        raise
    finally:
        await access.close()


async def _plan_instance_jobs(
    config: FraudConfig,
    database: Database,
    stream: ScoringStream,
    screener: Screener | None,
    signer: Signer | None,
    handler: ScoreRequestHandler | None,
) -> list[Job]:
    """Load the lists. Return the jobs that follow them, and that compete for the lease."""
    lease = Lease(
        database, stream.owner.lease_name, measure_impairment=stream.progress.measure_impairment
    )
    account = bytes.fromhex(config.account)
    active_jobs: list[Job] = []
    jobs: list[Job] = [partial(run_when_active, lease, database, stream, active_jobs)]
    if screener is None:
        return jobs
    path = config.state.with_suffix(".witness")
    witness = RestoreWitness(database, screener.vault, path, checks_server=True)
    await witness.start()
    if signer is not None and config.token is not None:
        open_wallet = partial(open_attester_wallet, config)
        recorder = FreezeRecorder(screener, AccountId(account), signer, open_wallet)
        if not screener.lists:  # or this process has already checked, and its witness has watched
            await recorder.start()
        jobs.append(recorder.finish_start)
        active_jobs.append(recorder.run)
    await screener.reload_lists()
    stream.progress.screening = screener.status
    background = BackgroundScreening(screener)
    active_jobs.append(background.run)
    active_jobs.append(partial(watch_refusals, screener))
    if signer is not None and handler is not None:

        async def submit(drafts: Sequence[Control]) -> list[RejectReason | None]:
            # A draft's deadline then precedes those of any successor, so it cannot undo them.
            await database.write(lease.check_held)
            return await send_controls(config, signer, drafts)

        # What these remember of the ledger is outdated after another instance's term.
        active_jobs.append(lambda: HitEnforcement(screener, AccountId(account), submit).run())
        active_jobs.append(
            lambda: LateResults(screener, handler, stream.monitor, account, submit).run()
        )
    return [*jobs, background.follow_lists, witness.run]


async def _serve(
    server: FraudHttpServer,
    books: Books,
    stream: ScoringStream,
    jobs: Sequence[Job],
    on_ready: Callable[[str], None],
) -> None:
    """Run the jobs until cancelled, once the books show the required protocol level. They continue
    while the server drains.
    """
    level_wait = LevelWait(partial(books.run_query, get_protocol_level))
    stream.progress.level_wait = level_wait

    async def run_jobs() -> None:
        await level_wait.wait()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(_notify_when_started(stream))
            for job in jobs:
                tasks.create_task(job())

    await server.start()
    task = asyncio.create_task(run_jobs())
    try:
        tune_garbage_collector(GC_THRESHOLDS)
        on_ready(server.address)
        await asyncio.shield(task)
    finally:
        await server.stop()
        with suppress(OperationalError, RecordedScoresLost, TimeoutError):  # rescored later
            async with asyncio.timeout(HANDOVER_TIMEOUT_S):
                await stream.stop_recording()
        await cancel_and_wait(task)


async def _notify_when_started(stream: ScoringStream) -> None:
    """Tell systemd once the service has caught up and has tried every validator. A validator that
    is down must not keep later units from starting.
    """
    while not stream.progress.has_started:  # noqa: ASYNC110  # the status has no event
        await asyncio.sleep(0.1)
    notify_ready()


async def _poll_approvals(
    config: FraudConfig, approvals: DecisionLogReader, stream: ScoringStream, files: SharedFiles
) -> None:
    """Watch the decision logs, and switch models or rules after an approval or a rollback."""
    changes = files.database.watch(Topic.RECORDS)
    changes.wake()
    while True:
        await changes.wait(interval_s=APPROVAL_POLL_S)
        with suppress(OperationalError):  # the stream reports an unavailable database
            await files.refresh()
        _apply_active_rules(stream)
        try:
            apply_approved_models(config, approvals, stream, files.open)
        except OperationalError as error:
            _report_model_error(stream, str(error))
        if stream.progress.health and stream.progress.health.model != stream.scorer.digest.hex():
            stream.changes.wake()


def _apply_active_rules(stream: ScoringStream) -> None:
    stream.monitor.reload()
    stream.progress.rule_errors = len(stream.monitor.errors)


def apply_approved_models(
    config: FraudConfig,
    approvals: DecisionLogReader,
    stream: ScoringStream,
    open_file: FileOpener = open_local_file,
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
        return loaded_models.get(name) or load_model(config.models, name, open_file)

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
