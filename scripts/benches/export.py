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
from secrets import token_bytes
from typing import Any

from rich.table import Table

from benches.runner import show
from localnet.backdated_network import (
    ASSET,
    BlockWriter,
    Customer,
    create_backdated_network,
    write_history,
)
from localnet.bulk_client import keystore_signer
from localnet.network import LocalNetwork, ScriptError, tallystick
from tallystick.common.clock import unix_ms
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.node.maintenance.export.tables import DAY_MS, day_of
from tallystick.services.fraud.synthetic.normal_activity import ordinary
from tallystick.services.fraud.synthetic.population import generate_town

ACCOUNTS, BLOCK_PAYMENTS, SAMPLE_S = 1_000, 100, 0.02
_DAY_LINE = re.compile(r"^\d{4}-\d\d-\d\d: blocks", re.MULTILINE)
"""What export and verification print when they finish a day."""


def _generate(folder: Path, begin_ms: int, sizes: list[int]) -> LocalNetwork:
    """Write a day that opens the accounts, the measured days, and a closing block."""
    create_backdated_network(folder, len(sizes) + 5)
    network, dice = LocalNetwork(folder), Random(1)
    town = generate_town(dice, "export", 20, 1)
    move = next(each for each in ordinary(dice, town, 0, begin_ms - 2 * DAY_MS))

    def write_days(blocks: BlockWriter, customers: dict[bytes, Customer]) -> None:
        press, people = blocks.press, list(customers.values())
        for level in range(2, NEWEST + 1):
            blocks.upgrade(level, keystore_signer(network, "central-bank"))
        for day, count in enumerate(sizes):
            for done in range(0, count, BLOCK_PAYMENTS):
                press.now_ms = begin_ms + day * DAY_MS + done * DAY_MS // count
                pairs = [dice.sample(people, 2) for _ in range(BLOCK_PAYMENTS)]
                blocks.seal([
                    press.transfer(a.signer, a.account, b.account, ASSET, dice.randint(1, 500), token_bytes(32))
                    for a, b in pairs
                ])  # fmt: skip
        press.now_ms = begin_ms + len(sizes) * DAY_MS
        blocks.seal([])

    names = {move.payer, move.payee, *(dice.randbytes(20) for _ in range(ACCOUNTS - 2))}
    write_history(network, town, names, [move], write_days)
    return network


@dataclass
class _Usage:
    """A command's CPU time, and its peak allocated and resident memory while it worked on each day.
    The last entry is for the time after its last day.
    """

    cpu_s: float = 0.0
    peaks_mb: list[tuple[float, float]] = field(default_factory=lambda: [(0.0, 0.0)])

    def sample(self, pid: int, day: int) -> None:
        self.peaks_mb += [(0.0, 0.0)] * (day + 1 - len(self.peaks_mb))
        with suppress(OSError, KeyError):  # the process has just ended
            found = dict(re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text()))
            allocated, resident = (int(found[name]) / 1024 for name in ("RssAnon", "VmRSS"))
            before = self.peaks_mb[day]
            self.peaks_mb[day] = max(before[0], allocated), max(before[1], resident)


def _run(folder: Path, *words: object) -> _Usage:
    log, usage = folder / "command.log", _Usage()
    with log.open("w") as output:
        command = tallystick("audit", *map(str, words))
        process = subprocess.Popen(command, stdout=output, stderr=output)
    while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
        usage.sample(process.pid, len(_DAY_LINE.findall(log.read_text())))
        time.sleep(SAMPLE_S)
    process.returncode = os.waitstatus_to_exitcode(ended[1])
    if process.returncode:
        raise ScriptError(f"audit {words[0]} failed:\n{log.read_text()}")
    usage.cpu_s = ended[2].ru_utime + ended[2].ru_stime
    return usage


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    """Export each day in its own run, and verify all days in one. CPU times include startup."""
    sizes = [options.payments << day for day in range(options.days)]
    begin_ms = (unix_ms() // DAY_MS - options.days - 2) * DAY_MS
    network, out = _generate(folder / "network", begin_ms, sizes), folder / "export"
    config = network.folder_of(network.members[0]) / "node.toml"
    export = "export", "--config", config, "--to", out, "--through"
    dates = [day_of(begin_ms + day * DAY_MS) for day in range(options.days)]
    _run(folder, *export, day_of(begin_ms - DAY_MS))
    earlier = len(list(out.glob("day=*")))
    exports = [_run(folder, *export, each) for each in dates]
    verify = _run(folder, "verify", out, "--genesis", network.folder / "genesis.json")
    replay = _run(folder, "replay", "--config", config, "--workers", 1)
    days = [
        {
            "payments": size,
            "export_cpu_seconds": run.cpu_s,
            "export_mb": [*map(max, zip(*run.peaks_mb, strict=True))],
            "verify_mb": verify.peaks_mb[earlier + at],
        }
        for at, (size, run) in enumerate(zip(sizes, exports, strict=True))
    ]
    size_bytes = sum(each.stat().st_size for each in (out / f"day={dates[-1]}").iterdir())
    return {
        "days": days,
        "verify_per_cpu_second": sum(sizes) / verify.cpu_s,
        "replay_per_cpu_second": sum(sizes) / replay.cpu_s,
        "bytes_per_payment": size_bytes / sizes[-1],
    }


def table(result: dict[str, Any]) -> Table:
    """Return the export rate and the peak memory for each size of day."""
    shown = Table(
        "payments that day", "exported per CPU second", "export, MB", "verify, MB",
        caption="Peak allocated memory, with resident memory in brackets. Per CPU second, "
        f"{result['verify_per_cpu_second']:,.0f} payments are verified and "
        f"{result['replay_per_cpu_second']:,.0f} replayed. The largest day takes "
        f"{result['bytes_per_payment']:.0f} bytes per payment.",
    )  # fmt: skip
    for day in result["days"]:
        peaks = ("{:.0f} ({:.0f})".format(*day[name]) for name in ("export_mb", "verify_mb"))
        rate = day["payments"] / day["export_cpu_seconds"]
        shown.add_row(f"{day['payments']:,}", f"{rate:,.0f}", *peaks)
    return shown


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench export", description=__doc__.splitlines()[0])
    parser.add_argument("--payments", type=int, default=10_000, help="size of the first day")
    parser.add_argument("--days", type=int, default=4, help="number of days")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to FILE")
    options = parser.parse_args(words)
    if options.payments < 1 or options.payments % BLOCK_PAYMENTS:
        parser.error(f"--payments must be a positive multiple of {BLOCK_PAYMENTS}")
    if not 1 <= options.days <= 12:
        parser.error("--days must be between 1 and 12")
    return show(measure, table, options)
