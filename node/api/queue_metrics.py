"""Prometheus metrics for the banks' queues, netting and the calendars.

They are totals per asset, because one bank's queue is confidential.
"""

import math
from collections.abc import Callable, Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallystick.network.proofs.business_calendar import CALENDAR_RECORD, calendar_key
from tallystick.network.proofs.governance_records import ASSETS, ASSETS_KEY
from tallystick.network.proofs.queue_records import netting_codec, netting_key
from tallystick.node.api.ports import Ledger


class QueueMetrics(Collector):
    """Prometheus collector that reads the certified state at scrape time."""

    def __init__(self, reader: Callable[[], Ledger], founding_assets: tuple[str, ...]) -> None:
        self._reader = reader
        self._founding_assets = founding_assets

    def describe(self) -> Iterator[Metric]:
        """Return nothing, because the collector may be registered before the node starts."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        reader = self._reader()
        added = reader.record(ASSETS_KEY)
        assets = sorted({*self._founding_assets, *(ASSETS.decode(added).codes if added else ())})
        yield from _gauges(reader, assets)
        for name, meaning, field in (
            ("passes", "Netting passes in the blocks executed since startup.", "passes"),
            ("steps", "Steps that netting passes took, of about a microsecond each.", "steps"),
            ("settled_payments", "Queued payments that netting passes settled.", "settled"),
            ("unsettled_payments", "Queued payments that passes rejected or expired.", "unsettled"),
        ):
            counter = CounterMetricFamily(f"tallystick_netting_{name}", meaning, labels=["asset"])
            for asset in assets:
                counter.add_metric([asset], reader.netting_totals.get((asset, field), 0))
            yield counter


def _gauges(reader: Ledger, assets: list[str]) -> Iterator[Metric]:
    queued = GaugeMetricFamily(
        "tallystick_queued_payments", "Payments in all banks' queues.", labels=["asset"]
    )
    oldest = GaugeMetricFamily(
        "tallystick_queue_oldest_seconds",
        "How long the oldest queued payment has been due.",
        labels=["asset"],
    )
    remaining = GaugeMetricFamily(
        "tallystick_calendar_remaining_seconds",
        "Block time until the asset's calendar runs out. +Inf if it has no further business day.",
        labels=["asset"],
    )
    for asset in assets:
        schedule, calendar = reader.record(netting_key(asset)), reader.record(calendar_key(asset))
        debtors = netting_codec(schedule).decode_own(schedule).debtors if schedule else ()
        queued.add_metric([asset], sum(row.payments for row in debtors))
        oldest_ms = min([reader.time_ms, *(row.oldest_ms for row in debtors)])
        oldest.add_metric([asset], (reader.time_ms - oldest_ms) / 1_000)
        until_ms = CALENDAR_RECORD.decode_own(calendar).until_ms if calendar else 0
        left_ms = until_ms - reader.time_ms
        remaining.add_metric([asset], left_ms / 1_000 if left_ms > 0 else math.inf)
    yield from (queued, oldest, remaining)
