"""Prometheus metrics for the banks' queues, netting and the calendars.

They are totals per asset, because one bank's queue is confidential.
"""

import math
from collections.abc import Callable, Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallystick.network.proofs.business_calendar import (
    CALENDAR_RECORD,
    NO_CALENDAR,
    CalendarRecord,
    calendar_key,
)
from tallystick.network.proofs.governance_records import ASSETS, ASSETS_KEY
from tallystick.network.proofs.queue_records import netting_codec, netting_key
from tallystick.node.api.ports import Ledger


class QueueMetrics(Collector):
    """Prometheus collector that reads the certified state at scrape time."""

    def __init__(self, reader: Callable[[], Ledger], genesis_assets: tuple[str, ...]) -> None:
        self._reader = reader
        self._genesis_assets = genesis_assets

    def describe(self) -> Iterator[Metric]:
        """Return nothing, because the collector may be registered before the node starts."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        reader = self._reader()
        assets_record = reader.record(ASSETS_KEY)
        added_assets = ASSETS.decode(assets_record).codes if assets_record else ()
        assets = sorted({*self._genesis_assets, *added_assets})
        yield from _build_queue_gauges(reader, assets)
        counter_definitions = (
            ("passes", "Netting passes in the blocks executed since startup.", "passes"),
            ("steps", "Steps that netting passes took, of about a microsecond each.", "steps"),
            ("settled_payments", "Queued payments that netting passes settled.", "settled"),
            ("unsettled_payments", "Queued payments that passes rejected or expired.", "unsettled"),
        )
        for name, help_text, field in counter_definitions:
            counter = CounterMetricFamily(f"tallystick_netting_{name}", help_text, labels=["asset"])
            for asset in assets:
                counter.add_metric([asset], reader.netting_totals.get((asset, field), 0))
            yield counter


def _build_queue_gauges(reader: Ledger, assets: list[str]) -> Iterator[Metric]:
    queued_gauge = GaugeMetricFamily(
        "tallystick_queued_payments", "Payments in all banks' queues.", labels=["asset"]
    )
    oldest_gauge = GaugeMetricFamily(
        "tallystick_queue_oldest_seconds",
        "How long the oldest queued payment has been due.",
        labels=["asset"],
    )
    calendar_gauge = GaugeMetricFamily(
        "tallystick_calendar_remaining_seconds",
        "Block time until the asset's last business day closes. 0 while the asset then stays "
        "closed, and +Inf if it settles around the clock.",
        labels=["asset"],
    )
    for asset in assets:
        schedule = reader.record(netting_key(asset))
        calendar = reader.record(calendar_key(asset))
        debtors = netting_codec(schedule).decode_trusted(schedule).debtors if schedule else ()
        queued_gauge.add_metric([asset], sum(debtor.payments for debtor in debtors))
        oldest_ms = min([reader.time_ms, *(debtor.oldest_ms for debtor in debtors)])
        oldest_gauge.add_metric([asset], (reader.time_ms - oldest_ms) / 1_000)
        record = CALENDAR_RECORD.decode_trusted(calendar) if calendar else NO_CALENDAR
        calendar_gauge.add_metric([asset], _compute_remaining_s(record, reader.time_ms))
    yield from (queued_gauge, oldest_gauge, calendar_gauge)


def _compute_remaining_s(calendar: CalendarRecord, time_ms: int) -> float:
    if calendar.has_run_out(time_ms):
        return 0.0
    remaining_ms = calendar.planned_until_ms - time_ms
    return remaining_ms / 1_000 if remaining_ms > 0 else math.inf
