"""Follows the books database, scores and monitors each ordered payment, and records the results.

This module limits how much work is done between two score requests, and backs off when CPU is
scarce. Payments settle without the fraud service, so it must never take CPU time that nodes need.
Instead it falls behind, reports the lag, and catches up later.
"""

import asyncio
import math
import time
from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_hash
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
from tallystick.services.fraud.late_messages import LateMessageMonitor
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.payment_source import poll_payments
from tallystick.services.fraud.profile_snapshot import SNAPSHOT_FILE, encode_state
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
from tallystick.services.fraud.settings_source import SettingsSource
from tallystick.services.fraud.shared_files import LogConflict, store_files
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
SNAPSHOT_INTERVAL_S: Final = 300
"""Minimum interval between snapshots. It grows, so that they take at most 0.3 % of the time."""
SNAPSHOT_BYTES_MAX: Final = 2**29
"""Size above which a snapshot is not stored in the database, whose values end at 1 GB."""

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
        self.is_recording = True
        """False in a standby, which processes only the payments that another has recorded."""
        self.has_caught_up = False
        """Whether the stream has reached its end since it started or took over."""
        self.changes = books.database.watch(Topic.LEDGER, Topic.SCORES)
        self._books = books
        self._primary = (books if screener is None else screener.books).database
        self._settings = settings
        self._fence: Callable[[Connection], None] = lambda _: None
        self._step_lock = asyncio.Lock()
        self._snapshot_due_s = time.monotonic() + SNAPSHOT_INTERVAL_S
        self._results = results
        self._late_messages = LateMessageMonitor(books, scorer, self.monitor, results.vault)
        self._handler = handler
        self._screener = screener
        self._position = scorer.history.position
        self._gap_ends: tuple[int, ...] = ()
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

    async def take_over(self, fence: Callable[[Connection], None]) -> None:
        """Start recording where the previous instance stopped. `fence` guards every write."""
        async with self._step_lock:
            self._fence = fence
            await self._books.database.write(fence)
            await self._follow_recorded_position()
            if not self.is_recorded:  # Otherwise the history and the store would share payments.
                await self.write_results()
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
            if was_recording:
                await self.write_results()

    @property
    def is_recorded(self) -> bool:
        """Whether the results of all payments in the history are stored."""
        return self._results.until == self._results.written_until

    async def save_snapshot(self) -> None:
        """Store the history in the database, if a start can resume from it."""
        if self.has_caught_up and self.is_recorded:
            started_s = time.monotonic()
            content = encode_state(genesis_hash(self._books.genesis), self.scorer)
            duration_s = max(1.0, time.monotonic() - started_s)
            self._snapshot_due_s = started_s + SNAPSHOT_INTERVAL_S * duration_s
            if len(content) <= SNAPSHOT_BYTES_MAX:
                await self._primary.write_durably(store_files, {SNAPSHOT_FILE: content})

    def report_failure(self, error: str) -> None:
        """Make the service unready until the next step succeeds."""
        if not self.progress.blocked_reason:
            log.warning("payments are not scored", why=error)
        self.progress.blocked_reason = DATABASE_UNAVAILABLE

    async def _run_step(self) -> bool:
        if not self.is_recording:
            await self._follow_recorded_position()
        else:
            if self.progress.blocked_reason:  # Reading on instead would use unbounded memory.
                await self.write_results()
            if self._settings is not None:
                await self._settings.record(self._primary, self._results.until)
        is_caught_up = await self.process_next_batch()
        self.has_caught_up |= is_caught_up
        if self.is_recording and self._is_write_due():
            await self.write_results()
        if self.is_recording and self.has_caught_up and self._late_messages.is_due:
            await self.monitor_late_messages()
        if time.monotonic() >= self._snapshot_due_s:
            await self.save_snapshot()
        return is_caught_up

    async def _follow_recorded_position(self) -> None:
        recorded_until = await self._primary.read(read_recorded_position)
        if self._settings is not None:
            await self._settings.synchronize(self._primary)
        self.scorer.by_account_until = await self._primary.read(read_last_account_score)
        self._results.follow(recorded_until)

    async def process_next_batch(self) -> bool:
        """Process the next batch of payments, and return whether the stream has caught up."""
        batch = await self._books.run_query(poll_payments, self._position, PAYMENTS_MAX)
        if batch is None:
            return True
        self.progress.is_history_incomplete = bool(batch.gap_ends)
        filled_gaps, self._gap_ends = {*self._gap_ends} - {*batch.gap_ends}, batch.gap_ends
        if filled_gaps:  # If later payments were scored, the books service discards their scores.
            self._position = self.scorer.history.position
            return False
        is_caught_up, until = batch.is_caught_up, self._results.until
        if not self.is_recording and batch.payments and batch.payments[-1].position > until:
            recorded = [payment for payment in batch.payments if payment.position <= until]
            batch, is_caught_up = replace(batch, payments=recorded, until=until), True
        if self._handler is not None:
            self._handler.update_from_block(batch)
        await self._screen_missed_payments(batch.payments)
        started_s = time.monotonic()
        cpu_started_s = time.process_time()
        start = 0
        while start < len(batch.payments):  # A slice never ends between the legs of a payment.
            last_position = batch.payments[start : start + SLICE_SIZE][-1].position
            end = bisect_right(batch.payments, last_position, key=lambda payment: payment.position)
            self._process_payments(batch.payments[start:end])
            start = end
            await asyncio.sleep(0)
        cpu_time_s = time.process_time() - cpu_started_s
        waited_s = max(0.0, time.monotonic() - started_s - cpu_time_s)
        self._backoff_s = BACKOFF_FACTOR * min(cpu_time_s, waited_s)
        self._position = max(self._position, batch.until)
        if batch.is_caught_up:
            self.progress.height = batch.as_of.height
        else:
            self.progress.height = max(0, decode_position(self._position).height - 1)
        lag_ms = batch.as_of.time_ms - self.scorer.history.time_ms
        self.progress.lag_ms = 0 if is_caught_up else lag_ms
        return is_caught_up

    async def monitor_late_messages(self) -> None:
        """Apply the rules to payments whose messages have arrived since they were scored."""
        self.progress.rule_alerts += await self._late_messages.run_round(self._fence)

    async def write_results(self) -> None:
        """Write pending results and the service's health to the database. If that fails, raise
        `OperationalError` and keep the results for a retry.
        """
        while self._results.explain_next_alert():  # noqa: ASYNC110  # requests are served between steps
            await asyncio.sleep(0)
        health = self._update_health()

        def write(connection: Connection) -> None:
            self._fence(connection)
            write_results(connection, self._results, health, unix_ms())

        await self._books.database.write(write)
        self._results.mark_written()
        self._last_write_s = time.monotonic()

    async def _screen_missed_payments(self, payments: Sequence[ObservedPayment]) -> None:
        """Screen the new payments that may lack a result, before the recorded position passes."""
        if self._screener is not None:
            payments = [payment for payment in payments if payment.position > self._results.until]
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
        for payment in payments[:recorded_count]:
            self.scorer.update_without_scoring(payment)
            if self._handler is not None:
                self._handler.mark_ordered(payment)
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
        self._position = payments[-1].position

    def _is_write_due(self) -> bool:
        last_health = self.progress.health
        has_changes = (
            self._results.scored_ranges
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


def _has_drift(health: Health) -> bool:
    return health.is_score_drift or bool(health.drifted)
