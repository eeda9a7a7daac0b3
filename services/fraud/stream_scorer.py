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
from tallystick.services.books.cursor import place_at
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.reader import retry
from tallystick.services.books.store.fraud_tables import HEALTH_REPORT_INTERVAL_S, Health
from tallystick.services.fraud.drift import DRIFT_SAMPLE_MIN
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.payment_source import poll_payments
from tallystick.services.fraud.score_recorder import ResultBuffer, write
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.scorer import PaymentScorer

PAYMENTS_MAX: Final = 500
"""Maximum number of payments per database read."""
SLICE: Final = 10
"""Number of payments processed before yielding to score requests; about one millisecond of work."""
POLL_INTERVAL_S: Final = 0.1
"""Polling interval when the books database has no new payments."""
RETRY_DELAY_S: Final = 1.0
"""Retry delay when the books database is unavailable."""
WRITE_S: Final = 1.0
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
        watch: PaymentScorer,
        record: ResultBuffer,
        answers: ScoreRequestHandler | None = None,
        *,
        monitor: RuleMonitor | None = None,
    ) -> None:
        self.watch = watch
        self.monitor = monitor or RuleMonitor()
        self.progress = FraudServiceStatus()
        self._books, self._record, self._answers = books, record, answers
        self._until = watch.memory.position
        self._written_s = -math.inf
        self._rest_s = 0.0

    async def follow(self) -> None:
        """Process new payments from the books database until cancelled."""
        while True:
            try:
                is_all = await self.read_on()
                if self._is_due():
                    await self.write()
            except (OperationalError, Refused) as error:
                self.progress.waits = str(error)
                await self._written_at_last()
                continue
            self.progress.waits = ""
            if is_all:
                await asyncio.sleep(POLL_INTERVAL_S)
            elif self.progress.is_level:
                await asyncio.sleep(self._rest_s)

    async def read_on(self) -> bool:
        """Process the next batch of payments, and return whether the stream has caught up."""
        read = await self._books.ask(poll_payments, self._until, PAYMENTS_MAX)
        if read is None:
            self.progress.is_level = True
            return True
        if self._answers is not None:
            self._answers.update_from_block(read)
        began_s, used_s = time.monotonic(), time.process_time()
        for at in range(0, len(read.payments), SLICE):
            self._take(read.payments[at : at + SLICE])
            await asyncio.sleep(0)
        worked_s = time.process_time() - used_s
        self._rest_s = BACKOFF_FACTOR * min(
            worked_s, max(0.0, time.monotonic() - began_s - worked_s)
        )
        self._until = max(self._until, read.until)
        now = self.progress
        now.height = read.as_of.height if read.is_level else place_at(self._until).height - 1
        now.lag_ms = 0 if read.is_level else read.as_of.time_ms - self.watch.memory.time_ms
        now.is_level = now.is_level or read.is_level
        return read.is_level

    async def write(self) -> None:
        """Write pending results and the service's health to the database. If that fails, raise
        `OperationalError` and keep the results for a retry.
        """
        while self._record.explain():  # noqa: ASYNC110  # requests are served between steps
            await asyncio.sleep(0)
        health = self._health()
        await self._books.database.write(write, self._record, health, unix_ms())
        self._record.written()
        self._written_s = time.monotonic()

    def _take(self, payments: Sequence[ObservedPayment]) -> None:
        payments = list(map(self.watch.settings.apply, payments))
        scored_before = bisect_right(payments, self._record.until, key=lambda each: each.position)
        for each in payments[:scored_before]:
            self.watch.remember(each)
        if new := payments[scored_before:]:
            scores = self.watch.take_all(new, self.monitor.inspect)
            alerts = self.monitor.collect()
            self._record.rule_alerts += alerts
            self.progress.rule_alerts += len(alerts)
            self._record.count(scores, self.watch.digest, new[-1].position)
            by_leg = {(each.payment.position, each.payment.leg): each for each in scores}
            for each in new:
                signed = None if self._answers is None else self._answers.ordered(each)
                if (scored := signed or by_leg.get((each.position, each.leg))) is not None:
                    self.progress.noticed += self._record.notice(each, scored)
            self.progress.payments += len(new)
        self._until = payments[-1].position

    def _is_due(self) -> bool:
        told = self.progress.health
        has_news = self._record.stretches or told is None or told.model != self.watch.digest.hex()
        return time.monotonic() - self._written_s >= (
            WRITE_S if has_news else HEALTH_REPORT_INTERVAL_S / 2
        )

    async def _written_at_last(self) -> None:
        """Retry writing the pending results until it succeeds. Reading more payments in the
        meantime would use unbounded memory.
        """
        await asyncio.sleep(RETRY_DELAY_S)
        await retry(self.write, self._blocked, RETRY_DELAY_S)

    def _blocked(self, why: str) -> None:
        self.progress.waits = why

    def _health(self) -> Health:
        """Return the service's current health, and log a warning when drift begins."""
        watch, before = self.watch, self.progress.health
        now = self.progress.health = Health(
            height=self.progress.height,
            model=watch.digest.hex(),
            is_approved=watch.model is not None,
            judged=len(watch.odd) if len(watch.odd) >= DRIFT_SAMPLE_MIN else 0,
            odd_per_mille=watch.odd.per_mille,
            is_score_drift=watch.odd.is_drift,
            drifted=watch.drifted(),
            shadow="" if watch.shadow is None else watch.shadow.digest.hex(),
            shadow_odd_per_mille=watch.shadow_odd.per_mille,
        )
        if _drifts(now) and not (before and _drifts(before)):
            features = [each.feature for each in now.drifted]
            log.warning("drift", odd_per_mille=now.odd_per_mille, features=features, model=now.model[:12])  # fmt: skip
        return now


def _drifts(health: Health) -> bool:
    return health.is_score_drift or bool(health.drifted)
