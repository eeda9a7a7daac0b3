"""Follows the books database, scores and monitors each ordered payment, and records the results.

This module limits how much work is done between two score requests, and backs off when CPU is
scarce. Payments settle without the fraud service, so it must never take CPU time that nodes need.
Instead it falls behind, reports the lag, and catches up later.
"""

import asyncio
import math
import time
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.server.http.readiness import DATABASE_UNAVAILABLE
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.fraud import (
    HEALTH_REPORT_INTERVAL_S,
    Health,
    read_last_account_score,
)
from tallystick.services.fraud.drift import DRIFT_SAMPLE_MIN
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.history_store.stored_history import (
    HistoryOwner,
    Step,
    StoredHistory,
    do_nothing,
)
from tallystick.services.fraud.in_flight_store import delete_in_flight
from tallystick.services.fraud.late_messages import LateMessageMonitor
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.payment_source import (
    PaymentBatch,
    fetch_ledger_end,
    fetch_payments_after,
    poll_payments,
)
from tallystick.services.fraud.score_recorder import (
    RecordedScoresLost,
    ResultBuffer,
    read_recorded_position,
    write_results,
)
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.screening.incoming_payments import screen_credited_accounts
from tallystick.services.fraud.screening.late_screening import screen_ordered_payments
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.fraud.settings_log import SettingsLog
from tallystick.services.fraud.settings_source import SettingsSource
from tallystick.services.fraud.shared_files import LogConflict
from tallystick.services.sql.changes import Topic
from tallystick.services.sql.leases import LeaseLost

PAYMENTS_MAX: Final = 500
"""Maximum number of payments per database read."""
SLICE_SIZE: Final = 10
"""Number of payments processed before yielding to score requests; about one millisecond of work."""
POLL_INTERVAL_S: Final = 0.25
"""Shortest interval between two reads of new payments, once the stream has caught up."""
RETRY_DELAY_S: Final = 1.0
"""Retry delay when the books database is unavailable."""
WRITE_INTERVAL_S: Final = 1.0
"""Minimum interval between two database writes."""
BACKOFF_FACTOR: Final = 5
"""Back-off factor. After waiting for the CPU, the stream sleeps for this multiple of the wait time,
or of its work time if that is shorter.
"""

log = structlog.get_logger("fraud")


class ScoringStream:
    """Reads payments from the books database in ledger order and scores them."""

    def __init__(
        self,
        books: Books,
        scorer: PaymentScorer,
        results: ResultBuffer,
        handler: ScoreRequestHandler | None = None,
        *,
        monitor: RuleMonitor | None = None,
        screener: Screener | None = None,
        settings: SettingsSource | None = None,
    ) -> None:
        self.scorer = scorer
        self.monitor = monitor or RuleMonitor()
        self.progress = FraudServiceStatus()
        self.owner = HistoryOwner()
        self.is_recording = True
        """False in a standby, which only follows the ledger's height."""
        self.has_caught_up = False
        """Whether the stream has reached its end since it started or took over."""
        self.changes = books.database.watch(Topic.LEDGER, Topic.SCORES)
        self._books = books
        self._primary = (books if screener is None else screener.books).database
        self._settings = settings
        self._fence: Step = do_nothing
        self._step_lock = asyncio.Lock()
        self._stored: StoredHistory | None = None
        self._outdated: StoredHistory | None = None
        """The history that serves assessments while `_stored` is rebuilt."""
        self._results = results
        self._late_messages = LateMessageMonitor(books, scorer, self.monitor, results.vault)
        self._handler = handler
        self._screener = screener
        self._last_write_s = -math.inf
        self._backoff_s = 0.0

    async def run(self) -> None:
        """Process new payments from the books database until cancelled."""
        while True:
            try:
                async with self._step_lock:
                    is_caught_up = await self._run_step()
            except LogConflict:
                raise RecordedScoresLost from None
            except (OperationalError, Refused) as error:
                if not isinstance(error, LeaseLost):
                    self.report_failure(str(error))
                await asyncio.sleep(RETRY_DELAY_S)
                continue
            self.progress.blocked_reason = ""
            if is_caught_up:
                timeout_s = HEALTH_REPORT_INTERVAL_S / 2 if self.is_recorded else POLL_INTERVAL_S
                await self.changes.wait(timeout_s, POLL_INTERVAL_S)
            elif self.progress.is_caught_up:
                await asyncio.sleep(self._backoff_s)

    async def take_over(self, fence: Step) -> None:
        """Start recording where the previous instance stopped. `fence` guards every write."""
        async with self._step_lock:
            self._fence = fence
            await self.open_history(fence)
            await self._follow_recorded_position()
            if self._handler is not None:
                await self._handler.take_over(fence)
            if self._settings is not None:
                self._settings.is_recorded = False
            self.is_recording, self.has_caught_up = True, False
            self.changes.wake()

    async def stop_recording(self) -> None:
        """Write the pending results, and continue as a standby."""
        async with self._step_lock:
            was_recording, self.is_recording = self.is_recording, False
            if was_recording and self._stored is not None:
                await self.write_results()

    @property
    def is_recorded(self) -> bool:
        """Whether the results of all payments in the history are stored."""
        return self._results.until == self._results.written_until

    async def open_history(self, fence: Step = do_nothing) -> StoredHistory:
        """Discard the history in memory, and become the writer of the stored one."""
        self._close_history()
        head, outdated = await self.owner.claim_heads(self._books, fence)
        assessor, database = self.scorer, self._books.database
        if outdated is not None:
            log.warning("the payment history is rebuilt; assessments use the old one meanwhile")
            assessor = PaymentScorer(self.scorer.model)
            assessor.settings = SettingsLog(self.scorer.settings.content)
            self._outdated = await StoredHistory.open(database, outdated, assessor)
        self._stored = await StoredHistory.open(database, head, self.scorer)
        self.monitor.reset_quotas()
        if self._handler is not None:
            self._handler.use_scorer(assessor)
        return self._stored

    def _close_history(self) -> None:
        for stored in filter(None, (self._stored, self._outdated)):
            stored.cache.close()
        self._stored = self._outdated = None

    async def _get_or_open_history(self) -> StoredHistory:
        return self._stored or await self.open_history(self._fence)

    def report_failure(self, error: str) -> None:
        """Make the service unready until the next step succeeds."""
        if not self.progress.blocked_reason:
            log.warning("payments are not scored", why=error)
        self.progress.blocked_reason = DATABASE_UNAVAILABLE

    async def _run_step(self) -> bool:
        for stored in filter(None, (self._stored, self._outdated)):
            stored.cache.evict()
        if not self.is_recording:
            return await self._run_standby_step()
        return await self._run_recording_step()

    async def _run_recording_step(self) -> bool:
        if self.progress.blocked_reason:  # Reading on instead would use unbounded memory.
            await self.write_results()
        if self._settings is not None:
            await self._settings.record(self._primary, self._results.until)
        if self._outdated is not None:
            if not await self._advance_outdated_history(self._outdated):
                return False
            self.has_caught_up = True
        is_caught_up = await self.process_next_batch()
        self.has_caught_up |= is_caught_up
        if self.is_recording and self._is_write_due():
            await self.write_results()
        is_current = self.has_caught_up and self._outdated is None
        if self.is_recording and is_current and self._late_messages.is_due:
            await self.monitor_late_messages()
        return is_caught_up

    async def _run_standby_step(self) -> bool:
        """Follow the ledger's height."""
        self._close_history()
        await self._follow_recorded_position()
        batch = await self._books.run_query(fetch_ledger_end)
        self._follow_ledger(batch)
        self.progress.height, self.progress.lag_ms = batch.as_of.height, 0
        self.has_caught_up = True
        return True

    async def _advance_outdated_history(self, outdated: StoredHistory) -> bool:
        """Screen a batch of new payments, and add it to the history that serves assessments during
        a rebuild. Return whether that has caught up. The rebuild raises their other alerts.
        """
        scorer = outdated.scorer
        scorer.set_models(self.scorer.model, None)
        scorer.settings.extend(self.scorer.settings.content)
        batch = await self._books.run_query(
            fetch_payments_after, outdated.read_until, PAYMENTS_MAX, with_parties=True
        )
        self._follow_ledger(batch)
        await self._screen_missed_payments(batch.payments)
        await scorer.load_history(batch.payments)
        for payments in _iter_slices(batch.payments):
            self._add_without_scoring(scorer, list(map(scorer.settings.apply, payments)))
            await asyncio.sleep(0)
        outdated.read_until = max(outdated.read_until, batch.until)
        ordered = [payment.digest_end for payment in batch.payments]
        await outdated.write(
            self._fence, lambda connection: delete_in_flight(connection, ordered, unix_ms())
        )
        return batch.is_caught_up

    def _end_rebuild_if_complete(self, stored: StoredHistory) -> None:
        outdated = self._outdated
        if outdated and stored.read_until >= outdated.scorer.history.position:
            log.info("the payment history has been rebuilt")
            stored.replaced, self._outdated = outdated.head.number, None
            if self._handler is not None:
                self._handler.use_scorer(self.scorer)

    def _follow_ledger(self, batch: PaymentBatch) -> None:
        self.progress.is_history_incomplete = bool(batch.gap_ends or self._outdated)
        if self._handler is not None:
            self._handler.update_from_block(batch)

    async def _follow_recorded_position(self) -> None:
        recorded_until = await self._primary.read(read_recorded_position)
        if self._settings is not None:
            await self._settings.synchronize(self._primary)
        self.scorer.by_account_until = await self._primary.read(read_last_account_score)
        self._results.restart_at(recorded_until)

    async def process_next_batch(self) -> bool:
        """Process the next batch of payments, and return whether the stream has caught up."""
        stored = await self._get_or_open_history()
        batch = await self._books.run_query(poll_payments, stored.read_until, PAYMENTS_MAX)
        if batch is None:
            return True
        self._follow_ledger(batch)
        if stored.follow_gaps(batch.gap_ends):
            stored.read_until = self.scorer.history.position
            return False
        await self._screen_missed_payments(batch.payments)
        await self.scorer.load_history(batch.payments)  # Only this task evicts entries.
        started_s = time.monotonic()
        cpu_started_s = time.process_time()
        for payments in _iter_slices(batch.payments):
            self._process_payments(payments)
            stored.read_until = payments[-1].position
            self._end_rebuild_if_complete(stored)
            await asyncio.sleep(0)
        cpu_time_s = time.process_time() - cpu_started_s
        waited_s = max(0.0, time.monotonic() - started_s - cpu_time_s)
        self._backoff_s = BACKOFF_FACTOR * min(cpu_time_s, waited_s)
        stored.read_until = max(stored.read_until, batch.until)
        self._end_rebuild_if_complete(stored)
        self._follow_ledger(batch)
        if batch.is_caught_up:
            self.progress.height = batch.as_of.height
        else:
            self.progress.height = max(0, decode_position(stored.read_until).height - 1)
        lag_ms = batch.as_of.time_ms - self.scorer.history.time_ms
        self.progress.lag_ms = 0 if batch.is_caught_up else lag_ms
        return batch.is_caught_up

    async def monitor_late_messages(self) -> None:
        """Apply the rules to payments whose messages have arrived since they were scored."""
        stored = await self._get_or_open_history()
        if stored.has_changes:
            await self.write_results()
        self.progress.rule_alerts += await self._late_messages.run_round(stored, self._fence)

    async def write_results(self) -> None:
        """Write pending results, the history and the service's health. If that fails, raise
        `OperationalError` and keep the results for a retry.
        """
        while self._results.explain_next_alert():  # noqa: ASYNC110  # requests are served between steps
            await asyncio.sleep(0)
        health = self._update_health()

        def write(connection: Connection) -> None:
            write_results(connection, self._results, health, unix_ms())

        stored = await self._get_or_open_history()
        await stored.write(self._fence, write)
        self._results.mark_written()
        self._last_write_s = time.monotonic()

    async def _screen_missed_payments(self, payments: Sequence[ObservedPayment]) -> None:
        """Screen the new payments that may lack a result, before the recorded position passes."""
        if self._screener is not None:
            payments = [payment for payment in payments if payment.position > self._results.until]
            if payments:
                await self._screener.load_postponed_lists()
            unscreened = [
                payment
                for payment in payments
                if not (self._handler and self._handler.was_screened_without_hit(payment))
            ]
            await screen_ordered_payments(self._screener, unscreened)
            await screen_credited_accounts(self._screener, payments)

    def _process_payments(self, payments: Sequence[ObservedPayment]) -> None:
        """Score payments and queue their alerts. Those already recorded only update the history."""
        payments = list(map(self.scorer.settings.apply, payments))
        recorded_count = bisect_right(
            payments, self._results.until, key=lambda payment: payment.position
        )
        self._add_without_scoring(self.scorer, payments[:recorded_count])
        if new_payments := payments[recorded_count:]:
            scores = self.scorer.process_payments(new_payments, self.monitor.queue_alerts)
            alerts = self.monitor.drain_alerts()
            self._results.rule_alerts += alerts
            self.progress.rule_alerts += len(alerts)
            self._results.add_scores(scores, self.scorer.digest, new_payments[-1].position)
            scores_by_leg = {
                (result.payment.position, result.payment.leg): result for result in scores
            }
            for payment in new_payments:
                if payment.missing_message:
                    self._results.without_message.append(payment)
                signed_score = (
                    None if self._handler is None else self._handler.mark_ordered(payment)
                )
                score = signed_score or scores_by_leg.get((payment.position, payment.leg))
                if score is not None and self._results.queue_alert(payment, score):
                    self.progress.alert_count += 1
            self._results.ordered += [payment.digest_end for payment in new_payments]
            self.progress.payments += len(new_payments)

    def _add_without_scoring(
        self, scorer: PaymentScorer, payments: Sequence[ObservedPayment]
    ) -> None:
        for payment in payments:
            scorer.update_without_scoring(payment)
            if self._handler is not None:
                self._handler.mark_ordered(payment)

    def _is_write_due(self) -> bool:
        last_health = self.progress.health
        has_changes = (
            (self._stored is not None and self._stored.has_changes)
            or last_health is None
            or last_health.model != self.scorer.digest.hex()
        )
        return time.monotonic() - self._last_write_s >= (
            WRITE_INTERVAL_S if has_changes else HEALTH_REPORT_INTERVAL_S / 2
        )

    def _update_health(self) -> Health:
        """Return the service's current health, and log a warning when drift begins."""
        scorer = self.scorer
        previous_health = self.progress.health
        health = self.progress.health = Health(
            height=self.progress.height,
            model=scorer.digest.hex(),
            is_approved=scorer.model is not None,
            judged=len(scorer.anomaly_rate) if len(scorer.anomaly_rate) >= DRIFT_SAMPLE_MIN else 0,
            odd_per_mille=scorer.anomaly_rate.per_mille,
            is_score_drift=scorer.anomaly_rate.exceeds_drift_threshold,
            drifted=scorer.list_drifted_features(),
            shadow="" if scorer.shadow is None else scorer.shadow.digest.hex(),
            shadow_odd_per_mille=scorer.shadow_anomaly_rate.per_mille,
        )
        had_drift = previous_health is not None and _has_drift(previous_health)
        if _has_drift(health) and not had_drift:
            features = [drift.feature for drift in health.drifted]
            log.warning(
                "drift",
                odd_per_mille=health.odd_per_mille,
                features=features,
                model=health.model[:12],
            )
        return health


def _iter_slices(payments: Sequence[ObservedPayment]) -> Iterator[Sequence[ObservedPayment]]:
    """Yield about `SLICE_SIZE` payments at a time, and never part of one payment's legs."""
    start = 0
    while start < len(payments):
        last_position = payments[start : start + SLICE_SIZE][-1].position
        end = bisect_right(payments, last_position, key=lambda payment: payment.position)
        yield payments[start:end]
        start = end


def _has_drift(health: Health) -> bool:
    return health.is_score_drift or bool(health.drifted)
