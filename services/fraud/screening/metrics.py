"""Prometheus metrics of sanctions screening. Their labels are bank ids and list names."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from tallystick.common.clock import unix_ms
from tallystick.services.compliance.screening.lists import ListVersion


@dataclass(slots=True, eq=False)
class ScreeningStatus:
    """The state and counters of screening."""

    lists: Sequence[ListVersion] = ()
    list_error: str = ""
    """Why the lists cannot be loaded, or empty if they can."""
    errors: dict[str, str] = field(default_factory=dict)
    """The current error of each other activity that is failing."""
    rescreening: int = 0
    """The number of banks whose directory is not yet completely screened against their lists."""
    payments: Counter[str] = field(default_factory=Counter)
    unnamed_payments: int = 0
    refused_controls: int = 0
    stop_conflicts: int = 0

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics for a Prometheus scrape."""
        age = GaugeMetricFamily(
            "tallystick_fraud_sanctions_list_age_seconds",
            "Time since a sanctions list's own date, or since its last import if that is longer.",
            labels=["bank", "list"],
        )
        entries = GaugeMetricFamily(
            "tallystick_fraud_sanctions_list_entries",
            "Entries of a sanctions list in force.",
            labels=["bank", "list"],
        )
        for version in self.lists:
            if not version.is_name_list:
                continue
            age.add_metric([str(version.bank), version.name], version.age_ms(unix_ms()) / 1_000)
            entries.add_metric([str(version.bank), version.name], version.entries)
        payments = CounterMetricFamily(
            "tallystick_fraud_screened_payments",
            "Payments to screen before ordering, by whether screening completed in time.",
            labels=["result"],
        )
        for result in ("completed", "incomplete"):
            payments.add_metric([result], self.payments[result])
        yield from (age, entries, payments)
        yield CounterMetricFamily(
            "tallystick_fraud_unnamed_payments",
            "Payments that could not be attested as clear because a party has no name.",
            self.unnamed_payments,
        )
        yield GaugeMetricFamily(
            "tallystick_fraud_screening_error",
            "1 while a sanctions list cannot be loaded or screening fails.",
            bool(self.list_error or self.errors),
        )
        yield GaugeMetricFamily(
            "tallystick_fraud_rescreening_banks",
            "Banks whose directory is not yet completely screened against their current lists.",
            self.rescreening,
        )
        yield GaugeMetricFamily(
            "tallystick_fraud_refused_controls",
            "Outstanding blocks and freezes that the ledger has refused.",
            self.refused_controls,
        )
        yield GaugeMetricFamily(
            "tallystick_fraud_stop_conflicts",
            "Stopped payments whose money may have left twice.",
            self.stop_conflicts,
        )
