"""Measure `audit export` and `audit verify` on days that each have twice the previous payments.

All days have the same accounts, so the peak memory shows where it stops growing with the day. The
baseline is `audit replay` with one worker, which executes the same blocks but derives no rows.

Allocated memory is what a process needs. Resident memory also counts the program's code and the
database files that LevelDB maps, which the kernel evicts when memory is short.
"""

import argparse
import os
import re
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from rich.table import Table

from benches.runner import BenchParser, run_and_report
from localnet.backdated_network import (
    BlockWriter,
    Customer,
    create_backdated_network,
    sign_transfer,
    write_history,
)
from localnet.errors import ScriptError
from localnet.network import LocalNetwork, tallystick_command
from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS
from tallystick.node.maintenance.export.tables import utc_date
from tallystick.services.fraud.synthetic.normal_activity import generate_legitimate_day
from tallystick.services.fraud.synthetic.population import PaymentAttempt, generate_population

ACCOUNTS, BLOCK_PAYMENTS, SAMPLE_S = 1_000, 100, 0.02
_DAY_LINE = re.compile(r"^\d{4}-\d\d-\d\d: blocks", re.MULTILINE)
"""What export and verification print when they finish a day."""


def _generate_history(folder: Path, begin_ms: int, sizes: list[int]) -> LocalNetwork:
    """Write a day that opens the accounts, the measured days, and a closing block."""
    create_backdated_network(folder, len(sizes) + 5)
    network = LocalNetwork(folder)
    rng = Random(1)
    population = generate_population(rng, "export", 20, 1)
    first_payment = next(iter(generate_legitimate_day(rng, population, 0, begin_ms - 2 * DAY_MS)))

    def write_days(blocks: BlockWriter, customers: dict[bytes, Customer]) -> None:
        factory, customer_ids = blocks.factory, list(customers)
        blocks.upgrade_to_latest()
        for day, count in enumerate(sizes):
            for written_count in range(0, count, BLOCK_PAYMENTS):
                factory.now_ms = begin_ms + day * DAY_MS + written_count * DAY_MS // count
                pairs = [rng.sample(customer_ids, 2) for _ in range(BLOCK_PAYMENTS)]
                payments = (
                    PaymentAttempt(0, payer, payee, rng.randint(1, 500)) for payer, payee in pairs
                )
                blocks.seal([sign_transfer(factory, customers, payment) for payment in payments])
        factory.now_ms = begin_ms + len(sizes) * DAY_MS
        blocks.seal([])

    others = (rng.randbytes(20) for _ in range(ACCOUNTS - 2))
    account_ids = {first_payment.payer, first_payment.payee, *others}
    write_history(network, population, account_ids, [first_payment], write_days)
    return network


@dataclass
class _Usage:
    """A command's CPU time, and its peak allocated and resident memory while it worked on each day.
    The last entry is for the time after its last day.
    """

    cpu_s: float = 0.0
    peaks_mb: list[tuple[float, float]] = field(default_factory=lambda: [(0.0, 0.0)])

    def record_peaks(self, pid: int, day: int) -> None:
        self.peaks_mb += [(0.0, 0.0)] * (day + 1 - len(self.peaks_mb))
        with suppress(OSError, KeyError):  # the process has just ended
            memory_kb = dict(
                re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
            )
            allocated, resident = (int(memory_kb[name]) / 1024 for name in ("RssAnon", "VmRSS"))
            previous_peaks = self.peaks_mb[day]
            self.peaks_mb[day] = max(previous_peaks[0], allocated), max(previous_peaks[1], resident)


def _run_audit_command(folder: Path, *args: object) -> _Usage:
    log_path = folder / "command.log"
    usage = _Usage()
    with log_path.open("w") as output:
        command = tallystick_command("audit", *map(str, args))
        process = subprocess.Popen(command, stdout=output, stderr=output)
    while not (wait_result := os.wait4(process.pid, os.WNOHANG))[0]:
        usage.record_peaks(process.pid, len(_DAY_LINE.findall(log_path.read_text())))
        time.sleep(SAMPLE_S)
    process.returncode = os.waitstatus_to_exitcode(wait_result[1])
    if process.returncode:
        raise ScriptError(f"audit {args[0]} failed:\n{log_path.read_text()}")
    usage.cpu_s = wait_result[2].ru_utime + wait_result[2].ru_stime
    return usage


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    """Export each day in its own run, and verify all days in one. CPU times include startup."""
    sizes = [options.payments << day for day in range(options.days)]
    begin_ms = (unix_ms() // DAY_MS - options.days - 2) * DAY_MS
    network = _generate_history(folder / "network", begin_ms, sizes)
    export_folder = folder / "export"
    config = network.node_folder(network.members[0]) / "node.toml"
    export_args = "export", "--config", config, "--to", export_folder, "--through"
    dates = [utc_date(begin_ms + day * DAY_MS) for day in range(options.days)]
    _run_audit_command(folder, *export_args, utc_date(begin_ms - DAY_MS))
    earlier_days = len(list(export_folder.glob("day=*")))
    exports = [_run_audit_command(folder, *export_args, export_date) for export_date in dates]
    verify_usage = _run_audit_command(
        folder, "verify", export_folder, "--genesis", network.folder / "genesis.json"
    )
    replay_usage = _run_audit_command(folder, "replay", "--config", config, "--workers", 1)
    days = [
        {
            "payments": size,
            "export_cpu_seconds": usage.cpu_s,
            "export_mb": [*map(max, zip(*usage.peaks_mb, strict=True))],
            "verify_mb": verify_usage.peaks_mb[earlier_days + index],
        }
        for index, (size, usage) in enumerate(zip(sizes, exports, strict=True))
    ]
    size_bytes = sum(path.stat().st_size for path in (export_folder / f"day={dates[-1]}").iterdir())
    return {
        "days": days,
        "verify_per_cpu_second": sum(sizes) / verify_usage.cpu_s,
        "replay_per_cpu_second": sum(sizes) / replay_usage.cpu_s,
        "bytes_per_payment": size_bytes / sizes[-1],
    }


def build_table(result: dict[str, Any]) -> Table:
    """Return the export rate and the peak memory for each size of day."""
    table = Table(
        "payments that day",
        "exported per CPU second",
        "export, MB",
        "verify, MB",
        caption="Peak allocated memory, with resident memory in brackets. Per CPU second, "
        f"{result['verify_per_cpu_second']:,.0f} payments are verified and "
        f"{result['replay_per_cpu_second']:,.0f} replayed. The largest day takes "
        f"{result['bytes_per_payment']:.0f} bytes per payment.",
    )
    for day in result["days"]:
        peaks = ("{:.0f} ({:.0f})".format(*day[name]) for name in ("export_mb", "verify_mb"))
        rate = day["payments"] / day["export_cpu_seconds"]
        table.add_row(f"{day['payments']:,}", f"{rate:,.0f}", *peaks)
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("export", __doc__)
    parser.add_number("--payments", 10_000, "size of the first day", BLOCK_PAYMENTS)
    parser.add_number("--days", 4, "number of days", 1, 12)
    options = parser.parse_args(words)
    if options.payments % BLOCK_PAYMENTS:
        parser.error(f"--payments must be a multiple of {BLOCK_PAYMENTS}")
    return run_and_report(measure, build_table, options)
