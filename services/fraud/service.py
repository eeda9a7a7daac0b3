"""Implements `tallystick fraud run`: assembles the fraud service and keeps the approved model
active.

The ledger keeps working without this process. Its AML rule determines what happens to a payment
that has no score.
"""

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Genesis, genesis_hash
from tallystick.network.wire.ids import AccountId
from tallystick.server.process.supervisor import (
    Component,
    Supervisor,
    no_op,
    run_service,
    tune_collector,
)
from tallystick.services.books.database import write_when_reachable
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.fraud.attestations import ScoreAttester
from tallystick.services.fraud.config import FraudConfig, open_ledger
from tallystick.services.fraud.features import VERSION, HistoryOutdated
from tallystick.services.fraud.http import FraudHttpServer
from tallystick.services.fraud.model_approval import DecisionLogReader
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.monitoring.monitor import FEATURE_VERSION, start_monitor
from tallystick.services.fraud.profile_snapshot import load_state, save_state
from tallystick.services.fraud.score_recorder import (
    RecordedScoresLost,
    ResultBuffer,
    recorded_until,
)
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.screening.composition import open_screener
from tallystick.services.fraud.screening.rescreening import BackgroundScreening
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.fraud.settings_source import SettingsSource
from tallystick.services.fraud.stream_scorer import ScoringStream
from tallystick.wallet.core.approvals import Signer

SWITCH_S: Final = 0.001
"""Thread switch interval, which bounds how long a database thread can delay a score response.
Python's default is 5 ms.
"""
GC_THRESHOLDS: Final = (700, 1, 5_000)
"""Garbage collector thresholds for frequent small collections and rare full ones. With a node's
thresholds, the service would pause for 40 to 130 ms every few seconds.
"""
APPROVAL_POLL_S: Final = 1.0
"""Polling interval for the model decision log."""
_LEARNING: Final = "the online model"

log = structlog.get_logger("fraud")


def run_fraud(config: FraudConfig, signer: Signer | None, ready: Callable[[str], None]) -> int:
    """Run the fraud service until SIGTERM and return the exit code.

    `signer` is the key of the account with the `score` role. `ready` is called with the listening
    address.
    """
    sys.setswitchinterval(SWITCH_S)

    async def main() -> None:
        books = open_ledger(config)
        supervisor = Supervisor([Component("database", no_op, books.database.close)])
        await supervisor.run_task(lambda _: serve(books))

    async def serve(books: Books) -> None:
        async with open_screener(config, books) as screener:
            await serve_fraud(config, books, signer, ready, screener)

    return run_service("fraud", config.log_level, main)


async def serve_fraud(
    config: FraudConfig,
    books: Books,
    signer: Signer | None,
    ready: Callable[[str], None],
    screener: Screener | None = None,
) -> None:
    """Score payments and serve requests until cancelled, then save the results and state. Raise
    `OperationalError` if the service cannot start.
    """
    version_min = 1
    while True:
        try:
            await _resume(config, books, signer, ready, version_min, screener)
        except* HistoryOutdated:
            version_min = VERSION
        except* RecordedScoresLost:
            log.warning("the books' database has lost scores: these payments are scored again")


async def _resume(
    config: FraudConfig,
    books: Books,
    signer: Signer | None,
    ready: Callable[[str], None],
    version_min: int,
    screener: Screener | None,
) -> None:
    """Run the service, resuming from the last position recorded in the database."""
    network = genesis_hash(books.genesis)
    until = await write_when_reachable(books.database, _begin, books.genesis)
    watch = load_state(config.state, network, until, version_min)
    results = ResultBuffer(until, config.notice_from * 100)
    settings = SettingsSource(config, books, results)
    watch.settings = settings.log
    monitor = start_monitor(config, books.genesis)
    answers = None
    if signer is not None:
        statements = ScoreAttester(books.genesis, AccountId(bytes.fromhex(config.account)), signer)
        answers = ScoreRequestHandler(books, watch, statements, monitor, screener)
    stream = ScoringStream(books, watch, results, answers, monitor=monitor)
    approvals = DecisionLogReader(config.models, config.keys, config.trusted_until)
    use_approved(config, approvals, stream)
    _use_active_rules(stream)
    if screener is not None:
        await screener.reload()
        stream.progress.screening = screener.status
    server = FraudHttpServer(stream.progress, answers, config.listen)
    try:
        await server.start()
        tune_collector(GC_THRESHOLDS)
        ready(server.address)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(stream.follow())
            tasks.create_task(settings.follow())
            tasks.create_task(_poll_approvals(config, approvals, stream))
            if screener is not None:
                tasks.create_task(BackgroundScreening(screener).run())
    except asyncio.CancelledError:
        await server.stop()
        if screener is not None:
            await screener.record_or_report()
        with suppress(
            OperationalError, RecordedScoresLost
        ):  # the next start will rescore these payments
            await stream.write()
            save_state(config.state, network, watch)
        raise
    finally:
        await server.stop()


def _begin(connection: Connection, genesis: Genesis) -> int:
    """Create any missing tables, so that the fraud service can start before the books service.
    Return the position up to which payments have been scored.
    """
    initialize_books(connection, genesis)
    migrate(connection)
    return recorded_until(connection)


async def _poll_approvals(
    config: FraudConfig, approvals: DecisionLogReader, stream: ScoringStream
) -> None:
    """Poll the decision logs, and switch models or rules after an approval or a rollback."""
    while True:
        await asyncio.sleep(APPROVAL_POLL_S)
        _use_active_rules(stream)
        try:
            use_approved(config, approvals, stream)
        except OperationalError as error:
            _report_model_error(stream, str(error))


def _use_active_rules(stream: ScoringStream) -> None:
    """Switch the stream to each bank's active monitoring rules."""
    stream.monitor.reload()
    stream.progress.rule_errors = len(stream.monitor.errors)
    if stream.monitor.active:
        stream.watch.memory.require(FEATURE_VERSION)


def use_approved(config: FraudConfig, approvals: DecisionLogReader, stream: ScoringStream) -> None:
    """Switch the stream to the currently approved model and shadow model.

    If the approved model or a decision has been tampered with, raise `OperationalError`. The
    previous model then stays active, unless it was rolled back. A shadow model that has been
    tampered with is skipped.
    """
    now, watch, fault = approvals.now(), stream.watch, ""
    used = {each.digest.hex(): each for each in (watch.model, watch.shadow) if each is not None}

    def loaded(name: str | None) -> TrainedTrees | None:
        return None if name is None else used.get(name) or load_model(config.models, name)

    try:
        running = loaded(now.running)
    except OperationalError:
        if watch.model is not None and watch.digest.hex() not in now.approved:
            watch.use(None, watch.shadow)
            log.info("model", counts=_LEARNING)
        raise
    try:
        shadow = loaded(now.shadow)
    except OperationalError as error:
        shadow, fault = None, str(error)
    _report_model_error(stream, fault)
    if running is not watch.model or shadow is not watch.shadow:
        watch.use(running, shadow)
        log.info("model", counts=now.running or _LEARNING, shadow=now.shadow)


def _report_model_error(stream: ScoringStream, fault: str) -> None:
    if fault and fault != stream.progress.models_fault:
        log.error("a model is not used", why=fault)
    stream.progress.models_fault = fault
