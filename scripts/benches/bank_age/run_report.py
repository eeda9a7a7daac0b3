"""Compares a sustained run's record with the targets. What was not measured has failed."""

from collections import Counter
from collections.abc import Iterator
from statistics import median
from typing import NamedTuple

from rich.console import Group
from rich.table import Table
from rich.text import Text

from benches.bank_age.banks import SERVICES
from benches.bank_age.jobs import DATABASE
from benches.bank_age.run_record import (
    FAILOVER,
    FIRST,
    LAST,
    WARM_UP,
    InstantPayment,
    Period,
    RunRecord,
)
from benches.bank_age.tables import PAGE_CPU_MS_MAX
from tallystick.network.proofs.instant_transfers import SETTLE_WITHIN_MS

MEMORY_RATIO_MAX = 1.1
"""A service's memory is flat if it ends within this factor of its value after the warm-up."""
CPU_RATIO_MAX = 1.1
MEMORY_SAMPLES = 5
"""A period's memory is the median of this many of its last samples."""
NOT_MEASURED = "not measured"


class Measure(NamedTuple):
    label: str
    value: str
    target: str
    has_passed: bool


def list_measures(record: RunRecord) -> list[Measure]:
    return [
        _measure_expiries(record),
        *_measure_memory(record),
        _measure_cpu(record),
        _measure_case_page(record),
        _measure_money(record),
        Measure("Failed jobs and payments", str(len(record.errors)), "none", not record.errors),
    ]


def build_report(record: RunRecord) -> Group:
    minutes = sum(period.seconds for period in record.periods.values()) / 60
    title = (
        f"{record.per_s:.1f} payments/s for {minutes:.1f} minutes, {record.customers:,} customers"
    )
    table = Table("measure", "value", "target", "result", title=title)
    for label, value, target, has_passed in list_measures(record):
        table.add_row(label, value, target, "pass" if has_passed else "[red]FAIL")
    return Group(_build_period_table(record), table, Text("\n".join(_list_notes(record))))


def _measure_expiries(record: RunRecord) -> Measure:
    label, failover = "Instant payments expired outside the failover", record.periods.get(FAILOVER)
    if failover is None:
        return Measure(label, NOT_MEASURED, "none", False)
    # A payment that was sent shortly before the failover is still under way when it begins.
    from_s, to_s = failover.first.time_s - SETTLE_WITHIN_MS / 1_000, failover.last.time_s
    outside = [item for item in record.instant_payments if not from_s <= item.sent_s <= to_s]
    rejected = sum(bool(payment.rejection) for payment in outside)
    has_passed = bool(outside) and not rejected and LAST in record.periods
    return Measure(label, f"{rejected:,} of {len(outside):,}", "none", has_passed)


def _measure_memory(record: RunRecord) -> Iterator[Measure]:
    for service in SERVICES:
        label, target = f"Memory of {service}, end ÷ after the warm-up", str(MEMORY_RATIO_MAX)
        warm_mb, last_mb = (_get_memory_mb(record, name, service) for name in (WARM_UP, LAST))
        if warm_mb and last_mb:
            value = f"{last_mb:.0f} ÷ {warm_mb:.0f} MB = {last_mb / warm_mb:.2f}"
            yield Measure(label, value, target, last_mb / warm_mb <= MEMORY_RATIO_MAX)
        else:
            yield Measure(label, NOT_MEASURED, target, False)


def _get_memory_mb(record: RunRecord, name: str, service: str) -> float:
    """Return a service's memory at the end of a period, or 0 if that is unknown."""
    if (period := record.periods.get(name)) is None or service not in period.last.memory_mb:
        return 0
    samples = [item for item in record.samples if item.time_s <= period.last.time_s]
    return median(sample.memory_mb.get(service, 0) for sample in samples[-MEMORY_SAMPLES:])


def _measure_cpu(record: RunRecord) -> Measure:
    label, target = "CPU time per payment, last sixth ÷ first", str(CPU_RATIO_MAX)
    first_ms, last_ms = (sum(_get_cpu_ms(record, name).values()) for name in (FIRST, LAST))
    if not (first_ms and last_ms):
        return Measure(label, NOT_MEASURED, target, False)
    value = f"{last_ms:.1f} ÷ {first_ms:.1f} ms = {last_ms / first_ms:.2f}"
    return Measure(label, value, target, last_ms / first_ms <= CPU_RATIO_MAX)


def _get_cpu_ms(record: RunRecord, name: str) -> dict[str, float]:
    """Return each process's CPU time per payment, or nothing unless all ran throughout a period."""
    period, processes = record.periods.get(name), (*SERVICES, DATABASE)
    if period is None or name == FAILOVER or not period.payments:
        return {}
    first_s, last_s = period.first.cpu_s, period.last.cpu_s
    if not first_s.keys() & last_s.keys() >= set(processes):
        return {}
    return {key: 1_000 * (last_s[key] - first_s[key]) / period.payments for key in processes}


def _measure_case_page(record: RunRecord) -> Measure:
    label = f"CPU time of a case page, customer with {record.case_payments:,} payments"
    cpu_ms, target = record.case_page_cpu_ms, f"{PAGE_CPU_MS_MAX} ms"
    if cpu_ms is None:
        return Measure(label, NOT_MEASURED, target, False)
    return Measure(label, f"{cpu_ms:.0f} ms", target, cpu_ms <= PAGE_CPU_MS_MAX)


def _measure_money(record: RunRecord) -> Measure:
    differences = record.differences_minor
    value = ", ".join(f"{bank}: {cents:,}" for bank, cents in differences.items())
    has_passed = bool(differences) and not any(differences.values())
    return Measure("Ledger minus hub's books, in cents", value or NOT_MEASURED, "0", has_passed)


def _build_period_table(record: RunRecord) -> Table:
    services = ", ".join(SERVICES)
    columns = "period", "min", "paid/s", "idle", "expired", "slowest instant, s"
    table = Table(*columns, f"CPU ms: {services}, {DATABASE}", f"MB: {services}")
    for name, period in record.periods.items():
        payments = _list_instant_payments(record, period)
        table.add_row(
            name,
            f"{period.seconds / 60:.1f}",
            f"{period.payments / period.seconds:.1f}",
            f"{period.idle_share:.0%}",
            str(sum(bool(payment.rejection) for payment in payments)),
            f"{max((payment.duration_s for payment in payments), default=0):.1f}",
            " ".join(f"{cpu_ms:.1f}" for cpu_ms in _get_cpu_ms(record, name).values()),
            " ".join(f"{_get_memory_mb(record, name, service):.0f}" for service in SERVICES),
        )
    return table


def _list_instant_payments(record: RunRecord, period: Period) -> list[InstantPayment]:
    from_s, to_s = period.first.time_s, period.last.time_s
    return [payment for payment in record.instant_payments if from_s <= payment.sent_s < to_s]


def _list_notes(record: RunRecord) -> Iterator[str]:
    yield f"Set-up: {record.setup_s:.0f} s"
    if record.peak_per_s is not None:
        yield f"Peak of ordinary payments: {record.peak_per_s:.1f}/s"
    if record.wal_bytes_each is not None:
        yield f"WAL per payment in the last sixth: {record.wal_bytes_each:,} bytes"
    if record.open_alerts is not None:
        yield f"Open alerts at the end: {record.open_alerts:,}"
    for name, seconds in record.job_durations_s.items():
        yield f"{name.capitalize()}: {seconds:.0f} s"
    reasons = Counter(item.rejection for item in record.instant_payments if item.rejection)
    for reason, count in reasons.items():
        yield f"Instant payments rejected with {reason}: {count:,}"
    yield from (f"Error: {error}" for error in record.errors)
