"""Follows the books database, scores and monitors each ordered payment, and records the results.

This module limits how much work is done between two score requests, and backs off when CPU is
scarce. Payments settle without the fraud service, so it must never take CPU time that nodes need.
Instead it falls behind, reports the lag, and catches up later.
"""

import asyncio
import math
import time
from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

import structlog

from tallystick.common.clock import unix_ms
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.app.reader import retry_until_success
from tallystick.services.books.database.cursor import decode_position
from tallystick.services.books.database.read_snapshot import Books
from tallystick.services.books.database.store.fraud_tables import HEALTH_REPORT_INTERVAL_S, Health
from tallystick.services.fraud.drift import DRIFT_SAMPLE_MIN
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.payment_source import poll_payments
from tallystick.services.fraud.score_recorder import ResultBuffer, write_results
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.screening.incoming_payments import screen_credited_accounts
from tallystick.services.fraud.screening.late_screening import screen_ordered_payments
from tallystick.services.fraud.screening.screener import Screener

PAYMENTS_MAX: Final = 500
"""Maximum number of payments per database read."""
SLICE_SIZE: Final = 10
"""Number of payments processed before yielding to score requests; about one millisecond of work."""
POLL_INTERVAL_S: Final = 0.25
"""Polling interval when the books database has no new payments. Under load, the block follower
commits at about this interval.
"""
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
    ) -> None:
        self.scorer = scorer
        self.monitor = monitor or RuleMonitor()
        self.progress = FraudServiceStatus()
        self._books = books
        self._results = results
        self._handler = handler
        self._screener = screener
        self._position = scorer.history.position
        self._last_write_s = -math.inf
        self._backoff_s = 0.0

    async def run(self) -> None:
        """Process new payments from the books database until cancelled."""
        while True:
            try:
                is_caught_up = await self.process_next_batch()
                if self._is_write_due():
                    await self.write_results()
            except (OperationalError, Refused) as error:
                self.progress.blocked_reason = str(error)
                await self._retry_write()
                continue
            self.progress.blocked_reason = ""
            if is_caught_up:
                await asyncio.sleep(POLL_INTERVAL_S)
            elif self.progress.is_caught_up:
                await asyncio.sleep(self._backoff_s)

    async def process_next_batch(self) -> bool:
        """Process the next batch of payments, and return whether the stream has caught up."""
        batch = await self._books.run_query(poll_payments, self._position, PAYMENTS_MAX)
        if batch is None:
            self.progress.is_caught_up = True
            return True
        if self._handler is not None:
            self._handler.update_from_block(batch)
        await self._screen_missed_payments(batch.payments)
        started_s = time.monotonic()
        cpu_started_s = time.process_time()
        for start in range(0, len(batch.payments), SLICE_SIZE):
            self._process_payments(batch.payments[start : start + SLICE_SIZE])
            await asyncio.sleep(0)
        cpu_time_s = time.process_time() - cpu_started_s
        waited_s = max(0.0, time.monotonic() - started_s - cpu_time_s)
        self._backoff_s = BACKOFF_FACTOR * min(cpu_time_s, waited_s)
        self._position = max(self._position, batch.until)
        if batch.is_caught_up:
            self.progress.height = batch.as_of.height
            self.progress.lag_ms = 0
            self.progress.is_caught_up = True
        else:
            self.progress.height = decode_position(self._position).height - 1
            self.progress.lag_ms = batch.as_of.time_ms - self.scorer.history.time_ms
        return batch.is_caught_up

    async def write_results(self) -> None:
        """Write pending results and the service's health to the database. If that fails, raise
        `OperationalError` and keep the results for a retry.
        """
        while self._results.explain_next_alert():  # noqa: ASYNC110  # requests are served between steps
            await asyncio.sleep(0)
        health = self._update_health()
        await self._books.database.write(write_results, self._results, health, unix_ms())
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
                signed_score = (
                    None if self._handler is None else self._handler.mark_ordered(payment)
                )
                score = signed_score or scores_by_leg.get((payment.position, payment.leg))
                if score is not None and self._results.queue_alert(payment, score):
                    self.progress.alert_count += 1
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

    async def _retry_write(self) -> None:
        """Retry writing the pending results until it succeeds. Reading more payments in the
        meantime would use unbounded memory.
        """
        await asyncio.sleep(RETRY_DELAY_S)
        await retry_until_success(self.write_results, self._set_blocked_reason, RETRY_DELAY_S)

    def _set_blocked_reason(self, reason: str) -> None:
        self.progress.blocked_reason = reason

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
